# GradAlign where large batches do harm: 2,000 images of MNIST, which both batch sizes fit. 8,000 others are for tuning.
# A small batch has 20 images, and a large one all. GradAlign aligns its 100 parts of 20.
data: {name: paper_tasks:Images, data: {name: MNIST, download: true}, train: 10000, shrink: 2}
partition: {name: IID, clients: 100}
evaluation: {validation: 0.8}
model: {name: MLP, hidden: [64, 64]}
local: {optimizer: {name: SGD, lr: 0.3}, steps: 1}
rounds: 600
evaluate_every: 30
study:
  seeds: 5
  variants:
    large batches: {}
    GradAlign: {rule: {name: GradAlign, beta: 0.05}}
    small batches: {cohort: 1, local.optimizer.lr: 0.1, rounds: 4000, evaluate_every: 200}
  tune: {trials: 10, metric: accuracy, at: {last: 3}}   # one evaluation flatters an unstable learning rate
  plot: {metric: accuracy}
