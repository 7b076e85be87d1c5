# Eight workers start far apart and recover a matrix XXᵀ from its entries. X and -X are optimal, but their mean is not.
# LGD is measured at the workers' mean, and EAGD at its centre.
data: {name: paper_tasks:Product, rank: 5}
partition: ByGroup
model: {name: paper_tasks:Factorisation, rank: 5}
local: {optimizer: {name: SGD, lr: 3.0}, steps: 1, batch_size: 30}
rounds: 400
study:
  seeds: 5
  variants:
    LGD: {rule: {name: paper_tasks:LGD, pull: 0.1, score: full}}
    EAGD: {rule: {name: paper_tasks:EAGD, alpha: 0.1}}
  target: {loss: 0.001}
  tune: {trials: 18, seeds: 5, recheck: 0}   # with few seeds, unstable settings win by luck
