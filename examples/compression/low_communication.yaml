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
#
# Results of the first command, by raysim 0.5.0. Times are simulated, and are those to a loss of 2.25, which all runs
# reach. ± is the standard deviation of three seeds, and is left out where all three agree. The loss is evaluated every
# 30 steps, and the target takes about 90 to 350 steps, so close times are a tie.
#
#   method                   final loss      at 100 Mbit/s    at 10 Gbit/s
#   data-parallel AdamW      1.743 ± 0.016   3.23 ± 0.56 s    37.8 ± 6.5 ms
#   data-parallel Muon       1.644 ± 0.002   2.91 s           34 ms
#   DeMo                     1.958 ± 0.023   590 ms           18.9 ms
#   DiLoCo                   2.083 ± 0.030   264 ± 21 ms      30.2 ± 2.4 ms
#   MuLoCo                   1.883 ± 0.012   192 ± 21 ms      21.9 ± 2.4 ms
#   SparseLoCo               2.217 ± 0.028   87.0 ± 11.4 ms   44.6 ± 5.8 ms
#   Streaming DiLoCo         2.102 ± 0.029   308 ms           34 ms
#   NoLoCo                   2.136 ± 0.010   352 ± 23 ms      35.9 ± 2.4 ms
#   DES-LOC                  2.069 ± 0.011   405 ± 21 ms      32.9 ± 2.4 ms
#   schedule-free, averaged  2.173 ± 0.021   384 ± 21 ms      43.9 ± 2.4 ms
#
# With the next command, one client in eight fails within 30 steps, and joins again in the next round:
#
#   raysim compare examples/compression/low_communication.yaml devices.dropout=0.125 devices.dropout_steps=30 \
#     --folder runs/failing --out failing.png
#
# Final losses hardly change. But a client that joins fetches the model and the optimisers' state uncompressed. On slow
# links, that can take longer than the rounds' own messages. SparseLoCo loses its lead, and three seeds show no winner
# at 1 Gbit/s. Failures are counted by steps, not by seconds, which favours the slow methods.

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
