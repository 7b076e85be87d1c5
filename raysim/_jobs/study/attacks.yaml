# Robust rules against Byzantine clients: 30 clients with mildly skewed labels, 60 rounds of one pass over
# their data; none, a tenth or three tenths of them are Byzantine, with seven attacks.
#
#   raysim compare --attacks                   run them all (less than a second each), print a table, draw attacks.png
#   raysim compare --attacks --seeds 3         three seeds: mean and spread
#
# Every rule is set to expect 30 % Byzantine clients, whatever the true share. Clipping's radius is the best of 0.03, 0.1,
# 0.3 and 1 by the mean accuracy over all conditions on one other seed (7); nothing else was tuned. Bucketing halves the
# number of rows and so doubles the share that may be corrupted, to more than half of them at 30 % hostile. In
# Scale, Byzantine clients learn reversed labels and send their update times ten.

data: Digits
partition: {name: Dirichlet, clients: 30, alpha: 1.0, min_examples: 10}
model: {name: MLP, hidden: [32]}
local: {optimizer: {name: SGD, lr: 0.1}, epochs: 1, batch_size: 16}
rounds: 60
evaluate_every: 5

study:
  plot: {metric: accuracy}
  variants:
    Averaging: {rule: {name: Averaging, weighting: uniform}}
    Median: {rule: {name: Robust, aggregator: Median}}
    TrimmedMean: {rule: {name: Robust, aggregator: {name: TrimmedMean, trim: 0.3}}}
    Krum: {rule: {name: Robust, aggregator: {name: Krum, byzantine: 0.3}}}
    multi-Krum: {rule: {name: Robust, aggregator: {name: Krum, byzantine: 0.3, best: 15}}}
    GeometricMedian: {rule: {name: Robust, aggregator: GeometricMedian}}
    CenteredClipping: {rule: {name: Robust, aggregator: {name: CenteredClipping, radius: 0.1}}}
    Bucketing: {rule: {name: Robust, aggregator: {name: Bucketing, aggregator: GeometricMedian}}}
  conditions:
    nobody hostile: {}
    LabelFlip, 10 %: {uplink: [{name: LabelFlip, hostile: 0.1}]}
    LabelFlip, 30 %: {uplink: [{name: LabelFlip, hostile: 0.3}]}
    SignFlip, 10 %: {uplink: [{name: SignFlip, hostile: 0.1, scale: 5.0}]}
    SignFlip, 30 %: {uplink: [{name: SignFlip, hostile: 0.3, scale: 5.0}]}
    Scale, 10 %: {uplink: [{name: LabelFlip, hostile: 0.1}, {name: Scale, hostile: 0.1, factor: 10}]}
    Scale, 30 %: {uplink: [{name: LabelFlip, hostile: 0.3}, {name: Scale, hostile: 0.3, factor: 10}]}
    Noise, 10 %: {uplink: [{name: Noise, hostile: 0.1, std: 1.0}]}
    Noise, 30 %: {uplink: [{name: Noise, hostile: 0.3, std: 1.0}]}
    InnerProduct, 10 %: {uplink: [{name: InnerProduct, hostile: 0.1, scale: 3.0}]}
    InnerProduct, 30 %: {uplink: [{name: InnerProduct, hostile: 0.3, scale: 3.0}]}
    LittleIsEnough, 10 %: {uplink: [{name: LittleIsEnough, hostile: 0.1, z: 1.5}]}
    LittleIsEnough, 30 %: {uplink: [{name: LittleIsEnough, hostile: 0.3, z: 1.5}]}
    Mimic, 10 %: {uplink: [{name: Mimic, hostile: 0.1}]}
    Mimic, 30 %: {uplink: [{name: Mimic, hostile: 0.3}]}
