data: {name: Text, path: tinyshakespeare.txt, length: 64, test_fraction: 0.03}
partition: {name: IID, clients: 4}
model: {name: Decoder, width: 64, depth: 2}
local:
  optimizer:
    name: AdamW
    lr: {name: WarmUp, steps: 60, then: {name: Cosine, lr: 0.01, steps: 660}}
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
  seeds: 2
  target: {loss: 2.0}
  variants:
    data-parallel AdamW:
      rule:
        name: Averaging
        weighting: uniform
        server:
          name: AdamW
          lr: {name: WarmUp, steps: 60, then: {name: Cosine, lr: 0.01, steps: 660}}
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
          lr: {name: WarmUp, steps: 60, then: {name: Cosine, lr: 0.02, steps: 660}}
          weight_decay: 0.1
      local: {optimizer: {name: SGD, lr: 1}, steps: 1}
      rounds: 720
      evaluate_every: 30
      devices.overlap: 0.67
    DeMo:
      rule: {name: DeMo, weight_decay: 0.1}
      local:
        optimizer: {name: SGD, lr: {name: WarmUp, steps: 60, then: {name: Cosine, lr: 0.003, steps: 660}}}
        steps: 1
      rounds: 720
      evaluate_every: 30
      devices.overlap: 0.67
    DiLoCo: {}
    MuLoCo:
      local.optimizer:
        name: Muon
        lr: {name: WarmUp, steps: 60, then: {name: Cosine, lr: 0.02, steps: 660}}
        weight_decay: 0.1
    SparseLoCo: {rule: SparseLoCo}
    Streaming DiLoCo: {rule: {name: StreamingDiLoCo, fragments: 3, delay: 5, mix: 0.5}}
    NoLoCo: {rule: NoLoCo}
    DES-LOC: {rule: DESLOC}
    schedule-free, averaged:
      rule: {name: Averaging, weighting: uniform}
      local.optimizer: {name: ScheduleFreeAdamW, lr: {name: WarmUp, steps: 60, then: 0.01}, beta2: 0.95, weight_decay: 0.1}
  plot: {metric: loss, against: [tokens_seen, bandwidth]}
