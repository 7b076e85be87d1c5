# Language models over slow links: ten methods at equal tokens, and the time to a loss from 100 Mbit/s to 100 Gbit/s.
#
#   raysim compare examples/compression/low_communication.yaml --ylim 1.6,2.7
#       draws low_communication.png, in 30 minutes of one core
#   raysim compare examples/compression/low_communication.yaml data.path=my.txt --seeds 1
#
# It needs Tiny Shakespeare as tinyshakespeare.txt: data/tinyshakespeare/input.txt in github.com/karpathy/char-rnn.
# Another text of a megabyte will do, with another target.
#
# Eight workers take 510 steps of 256 characters each: one pass. Their speed gives the ratio of computing to traffic
# that papers_at_scale/low_communication_150m.yaml has with 65,536 tokens in a step at 400 TFLOP/s.
#
# Learning rates: the best of 0.005 times a power of two, by the final loss on seed 7. Both neighbours were worse.
# DiLoCo, MuLoCo and Streaming DiLoCo also have the best outer momentum of 0.5, 0.7 and 0.9. Outer learning rates, other
# momenta and sparse compression are the defaults of each rule, and are not tuned.

data: {name: Text, path: tinyshakespeare.txt, length: 64, test_fraction: 0.03}
partition: {name: IID, clients: 8}
model: {name: Decoder, width: 64, depth: 2}
local:
  optimizer:
    name: AdamW
    lr: {name: WarmUp, steps: 60, then: {name: Cosine, lr: 0.005, steps: 450}}
    beta2: 0.95
    weight_decay: 0.1
  steps: 30
  batch_size: 4
  shuffle: across rounds
  clip_norm: 1.0
  keep_state: true
rule: DiLoCo
rounds: 17
devices:
  collectives: true
  flops: 1.55e+12
  up: 1.0e+9
  down: 1.0e+9
  latency: 1.0e-6
  bandwidths: [1.0e+8, 3.0e+8, 1.0e+9, 3.0e+9, 1.0e+10, 3.0e+10, 1.0e+11]

study:
  seeds: 3
  target: {loss: 2.25}
  variants:
    data-parallel AdamW:
      uplink: [Cast]
      rule:
        name: Averaging
        weighting: uniform
        server:
          name: AdamW
          lr: {name: WarmUp, steps: 60, then: {name: Cosine, lr: 0.01, steps: 450}}
          beta2: 0.95
          weight_decay: 0.1
      local: {optimizer: {name: SGD, lr: 1}, steps: 1}
      rounds: 510
      evaluate_every: 30
      devices.overlap: 0.67
    data-parallel Muon:
      uplink: [Cast]
      rule:
        name: Averaging
        weighting: uniform
        server:
          name: Muon
          lr: {name: WarmUp, steps: 60, then: {name: Cosine, lr: 0.04, steps: 450}}
          weight_decay: 0.1
      local: {optimizer: {name: SGD, lr: 1}, steps: 1}
      rounds: 510
      evaluate_every: 30
      devices.overlap: 0.67
    DeMo:
      rule: {name: DeMo, weight_decay: 0.1}
      local:
        optimizer: {name: SGD, lr: {name: WarmUp, steps: 60, then: {name: Cosine, lr: 0.0025, steps: 450}}}
        steps: 1
      rounds: 510
      evaluate_every: 30
      devices.overlap: 0.67
    DiLoCo: {uplink: [Cast], rule.momentum: 0.7, local.optimizer.lr.then.lr: 0.0025}
    MuLoCo:
      uplink: [Cast]
      rule.momentum: 0.7
      local.optimizer:
        name: Muon
        lr: {name: WarmUp, steps: 60, then: {name: Cosine, lr: 0.02, steps: 450}}
        weight_decay: 0.1
    SparseLoCo: {rule: SparseLoCo, local.optimizer.lr.then.lr: 0.0025}
    Streaming DiLoCo:
      rule: {name: StreamingDiLoCo, fragments: 3, delay: 5, mix: 0.5, compressor: Cast}
      local.optimizer.lr.then.lr: 0.01
    NoLoCo: {rule: {name: NoLoCo, compressor: Cast}}
    DES-LOC:
      rule: {name: DESLOC, second: 3, compressor: Cast}     # with the paper's 6, the embeddings of rare tokens blow up
      local.optimizer.lr.then.lr: 0.01
    schedule-free, averaged:
      uplink: [Cast]
      rule: {name: Averaging, weighting: uniform}
      local.keep_state: false     # its kept state needs the exact mean of all workers
      local.optimizer:
        {name: ScheduleFreeAdamW, lr: {name: WarmUp, steps: 60, then: 0.01}, beta2: 0.95, weight_decay: 0.1}
  plot: {metric: loss, against: [tokens_seen, bandwidth]}
