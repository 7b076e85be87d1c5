# The study of low_communication.yaml with 150 million parameters and 3 billion tokens, on eight GPUs.
#
#   raysim compare examples/papers_at_scale/low_communication_150m.yaml data.path=FOLDER_OF_SHARDS
#
# It needs a corpus in GPT-2's tokens, such as FineWeb in the shards of llm.c. A run takes about 3e18 operations, and
# there are ten. This file has not been run at its size. Its learning rates are usual ones and not tuned, and its target
# is a guess: sweep the first, and set the second from the curves.

data: {name: Corpus, path: fineweb, vocabulary: 50304, length: 1024, test_tokens: 1048576}
partition: {name: IID, clients: 8}
model: {name: Decoder, width: 768, depth: 16, tied: true}
local:
  optimizer:
    name: AdamW
    lr: {name: WarmUp, steps: 300, then: {name: Cosine, lr: 1.0e-3, steps: 5460}}
    beta2: 0.95
    weight_decay: 0.1
  steps: 30
  batch_size: 8
  accumulate: 8
  shuffle: across rounds        # no window repeats in a corpus of 3.1 billion tokens or more
  clip_norm: 1.0
  keep_state: true
rule: DiLoCo
rounds: 192
evaluate_every: 2
checkpoint_every: 16
placement: {actors: 8, gpus_per_actor: 1}
execution: {precision: bfloat16}
devices:
  collectives: true
  flops: 4.0e+14
  up: 1.0e+9
  down: 1.0e+9
  latency: 1.0e-3
  bandwidths: [1.0e+7, 3.0e+7, 1.0e+8, 3.0e+8, 1.0e+9, 3.0e+9, 1.0e+10, 3.0e+10, 1.0e+11]

study:
  target: {loss: 3.5}
  variants:
    data-parallel AdamW:
      uplink: [Cast]
      rule:
        name: Averaging
        weighting: uniform
        server:
          name: AdamW
          lr: {name: WarmUp, steps: 300, then: {name: Cosine, lr: 1.0e-3, steps: 5460}}
          beta2: 0.95
          weight_decay: 0.1
      local: {optimizer: {name: SGD, lr: 1}, steps: 1}
      rounds: 5760
      evaluate_every: 60
      checkpoint_every: 480
      devices.overlap: 0.08       # the backward pass of the last of eight batches
    data-parallel Muon:
      uplink: [Cast]
      rule:
        name: Averaging
        weighting: uniform
        server:
          name: Muon
          lr: {name: WarmUp, steps: 300, then: {name: Cosine, lr: 0.01, steps: 5460}}
          weight_decay: 0.1
      local: {optimizer: {name: SGD, lr: 1}, steps: 1}
      rounds: 5760
      evaluate_every: 60
      checkpoint_every: 480
      devices.overlap: 0.08
    DeMo:
      rule: {name: DeMo, weight_decay: 0.1}
      local:
        optimizer: {name: SGD, lr: {name: WarmUp, steps: 300, then: {name: Cosine, lr: 6.0e-4, steps: 5460}}}
        steps: 1
      rounds: 5760
      evaluate_every: 60
      checkpoint_every: 480
      devices.overlap: 0.08
    DiLoCo: {uplink: [Cast]}
    MuLoCo:
      uplink: [Cast]
      local.optimizer:
        name: Muon
        lr: {name: WarmUp, steps: 300, then: {name: Cosine, lr: 0.01, steps: 5460}}
        weight_decay: 0.1
    SparseLoCo: {rule: SparseLoCo}
    Streaming DiLoCo: {rule: {name: StreamingDiLoCo, fragments: 3, delay: 5, mix: 0.5, compressor: Cast}}
    NoLoCo: {rule: {name: NoLoCo, compressor: Cast}}
    # with the paper's 6, the embeddings of rare tokens blow up
    DES-LOC: {rule: {name: DESLOC, second: 3, compressor: Cast}}
    schedule-free, averaged:
      uplink: [Cast]
      rule: {name: Averaging, weighting: uniform}
      local.keep_state: false     # its kept state needs the exact mean of all workers
      local.optimizer:
        {name: ScheduleFreeAdamW, lr: {name: WarmUp, steps: 300, then: 2.0e-3}, beta2: 0.95, weight_decay: 0.1}
  plot: {metric: loss, against: [tokens_seen, bandwidth]}
