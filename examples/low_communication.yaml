# Language models over slow links: ten methods at equal tokens, and the time to a loss from 10 Mbit/s to 100 Gbit/s.
#
#   raysim compare examples/low_communication.yaml --ylim 1.55,2.5     low_communication.png, in 36 minutes of one core
#   raysim compare examples/low_communication.yaml data.path=my.txt --seeds 1
#
# It needs Tiny Shakespeare as tinyshakespeare.txt: data/tinyshakespeare/input.txt in github.com/karpathy/char-rnn.
# Another text of a megabyte will do, with another target.
#
# Four workers take 720 steps of 512 characters each. Their speed gives the ratio of computing to traffic that
# papers_at_scale/low_communication_150m.yaml has with 65,536 tokens in a step at 400 TFLOP/s.
#
# Step sizes: the best of 0.005 times a power of two, by the final loss on seed 7. Both neighbours were worse, except
# that data-parallel AdamW and DiLoCo were tried at 0.005 and 0.01 alone, which gave the same loss within 0.003. Outer
# step sizes, momenta and compression are the defaults of each rule, and are not tuned.

data: {name: Text, path: tinyshakespeare.txt, length: 64, test_fraction: 0.03}
partition: {name: IID, clients: 4}
model: {name: Decoder, width: 64, depth: 2}
local:
  optimizer:
    name: AdamW
    lr: {name: WarmUp, steps: 60, then: {name: Cosine, lr: 0.005, steps: 660}}
    beta2: 0.95
    weight_decay: 0.1
  steps: 30
  batch_size: 8
  clip_norm: 1.0
  keep_state: true
rule: DiLoCo
rounds: 24
devices:
  collectives: true
  flops: 3.1e+12
  up: 1.0e+9
  down: 1.0e+9
  latency: 1.0e-6
  bandwidths: [1.0e+7, 3.0e+7, 1.0e+8, 3.0e+8, 1.0e+9, 3.0e+9, 1.0e+10, 3.0e+10, 1.0e+11]

study:
  seeds: 3
  target: {loss: 2.0}
  variants:
    data-parallel AdamW:
      rule:
        name: Averaging
        weighting: uniform
        server:
          name: AdamW
          lr: {name: WarmUp, steps: 60, then: {name: Cosine, lr: 0.005, steps: 660}}
          beta2: 0.95
          weight_decay: 0.1
      local: {optimizer: {name: SGD, lr: 1}, steps: 1}
      rounds: 720
      evaluate_every: 30
      devices.overlap: 0.67
    data-parallel Muon:
      rule:
        name: Averaging
        weighting: uniform
        server:
          name: Muon
          lr: {name: WarmUp, steps: 60, then: {name: Cosine, lr: 0.04, steps: 660}}
          weight_decay: 0.1
      local: {optimizer: {name: SGD, lr: 1}, steps: 1}
      rounds: 720
      evaluate_every: 30
      devices.overlap: 0.67
    DeMo:
      rule: {name: DeMo, weight_decay: 0.1}
      local:
        optimizer: {name: SGD, lr: {name: WarmUp, steps: 60, then: {name: Cosine, lr: 0.01, steps: 660}}}
        steps: 1
      rounds: 720
      evaluate_every: 30
      devices.overlap: 0.67
    DiLoCo: {}
    MuLoCo:
      local.optimizer:
        name: Muon
        lr: {name: WarmUp, steps: 60, then: {name: Cosine, lr: 0.01, steps: 660}}
        weight_decay: 0.1
    SparseLoCo: {rule: SparseLoCo, local.optimizer.lr.then.lr: 0.0025}
    Streaming DiLoCo:
      rule: {name: StreamingDiLoCo, fragments: 3, delay: 5, mix: 0.5}
      local.optimizer.lr.then.lr: 0.01
    NoLoCo: {rule: NoLoCo}
    DES-LOC: {rule: DESLOC}
    schedule-free, averaged:
      rule: {name: Averaging, weighting: uniform}
      local.optimizer: {name: ScheduleFreeAdamW, lr: {name: WarmUp, steps: 60, then: 0.01}, beta2: 0.95, weight_decay: 0.1}
  plot: {metric: loss, against: [tokens_seen, bandwidth]}
