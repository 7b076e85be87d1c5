# Every rule on the same task: 32 clients with skewed labels, 60 rounds of three passes over their data.
#
#   raysim compare --rules --seeds 3           tune each, compare them, draw rules.png: 80 minutes of one core
#   raysim compare --rules study.tune=null     only run them with the values below, a second or two each
#
# Tuning starts from the values below. It varies the learning rates and what each rule declares, and judges by the clients'
# validation loss. Periods, compression, topologies and numbers of clusters are not tuned.
#
# GradAlign, GradientTracking, ExactDiffusion, MajorityVote, SharedStep, AsyncSGD and DeMo take one gradient at a time and
# so make less progress. No client is hostile: `raysim compare --attacks` tests Robust under attack.
# DiLoCo's workers run AdamW. Leader assumes workers with the same data and
# follows the one whose data is easiest, which fails here: see examples/decentralised/leader.yaml for its intended use.
#
# Every client keeps a fifth of its examples as its own test set. On it, Ditto, PFedMe, APFL and LocalOnly are measured by
# the clients' own models, as are rules of gossip, all others by the server's: see client_accuracy.
#
# Asynchronous rules have a round for each arrival, or for each 8 (FedBuff), and as many client updates
# as the others: 1,920. The clients' speeds spread log-normally; the simulated time shows the cost.

data: Digits
partition: {name: Dirichlet, clients: 32, alpha: 0.1, min_examples: 10}
model: {name: MLP, hidden: [32]}
local: {optimizer: {name: SGD, lr: 0.3}, epochs: 3, batch_size: 16}
rounds: 60
evaluate_every: 2
evaluation: {test: 0.2, every: 10000}      # each client's own test, after the last round
devices: {step_seconds: 0.01, speed: LogNormal, up: 1.0e+7, latency: 0.01}

study:
  tune: {trials: 12, recheck: 1}
  variants:
    Averaging: {local.optimizer.lr: 0.6}
    Averaging, Adam: {rule: {name: Averaging, server: {name: Adam, lr: 0.03}}, local.optimizer.lr: 0.6}
    FedProx: {rule: {name: FedProx, mu: 0.01}, local.optimizer.lr: 0.6}
    MOON: {rule: MOON}
    HeteroFL: {rule: HeteroFL, model: {name: Widths, model: {name: MLP, hidden: [32]}, rates: [1, 0.5]}}
    FjORD: {rule: FjORD, model: {name: Widths, model: {name: MLP, hidden: [32]}, rates: [1, 0.5]}}
    FedLC: {rule: FedLC}
    FedDF:      # under FedDF and FedMD, a tenth of the training examples is public instead of with clients
      {rule: {name: FedDF, steps: 10}, public: {share: 0.1}, devices.server_speed: 10, local.optimizer.lr: 0.6}
    FedMD: {rule: FedMD, public: {share: 0.1}, local.optimizer.lr: 0.1}
    FedGen: {rule: {name: FedGen, steps: 5, lr: 0.003, hidden: 32, noise: 8}, devices.server_speed: 10}
    FedNova: {rule: FedNova, local.optimizer.lr: 0.6}
    Scaffold: {rule: Scaffold, local.optimizer.lr: 0.1}
    FedDyn: {rule: {name: FedDyn, alpha: 0.3}, local.optimizer.lr: 0.1}
    MimeLite: {rule: {name: MimeLite, momentum: 0.5}, local.optimizer.lr: 0.1}
    SlowMo: {rule: {name: SlowMo, beta: 0.5}}
    DiLoCo: {rule: DiLoCo, local: {optimizer: {name: AdamW, lr: 0.01}, keep_state: true}}
    Hierarchical: {rule: {name: Hierarchical, groups: 4, period: 2}, local.optimizer.lr: 0.6}
    FedGA: {rule: {name: FedGA, beta: 0.1}}
    GradAlign: {rule: {name: GradAlign, beta: 0.03}, local: {epochs: null, steps: 1}, local.optimizer.lr: 0.6}
    SequentialGradAlign: {rule: {name: SequentialGradAlign, beta: 0.1}}
    QFedAvg: {rule: {name: QFedAvg, q: 0.2}}
    AgnosticFL: {rule: {name: AgnosticFL, lr: 0.03}}
    Ditto: {rule: {name: Ditto, lam: 0.1}, local.optimizer.lr: 0.6}
    PFedMe: {rule: {name: PFedMe, lam: 5.0, inner_steps: 3, lr: 0.1}}
    APFL: {rule: {name: APFL, alpha: 0.5}, local.optimizer.lr: 0.6}
    FedRep: {rule: FedRep}
    FedRoD: {rule: FedRoD}
    FedProto: {rule: FedProto}
    IFCA: {rule: {name: IFCA, clusters: 2}}
    CFL: {rule: CFL}
    FedAMP: {rule: FedAMP}
    PerFedAvg: {rule: {name: PerFedAvg, alpha: 0.1}}
    LocalOnly: {rule: LocalOnly, devices: {up: null, latency: 0}}
    Gossip: {rule: {name: Gossip, topology: StaticExponential}, local.optimizer.lr: 0.6}
    Gossip, period 8: {rule: {name: Gossip, topology: Ring, period: 8}, local.optimizer.lr: 0.6}
    GossipAGA: {rule: {name: GossipAGA, topology: Ring, period: 4, warmup: 10}, local.optimizer.lr: 0.6}
    ChocoSGD:
      rule: {name: ChocoSGD, topology: StaticExponential, compressor: {name: TopK, fraction: 0.1}, consensus: 0.3}
    GradientTracking:
      rule: {name: GradientTracking, topology: StaticExponential}
      local: {optimizer: {lr: 0.6}, epochs: null, steps: 1, batch_size: null}
    ExactDiffusion:
      rule: {name: ExactDiffusion, topology: Torus}
      local: {epochs: null, steps: 1, batch_size: null}
    EASGD: {rule: {name: EASGD, beta: 0.9, alpha: 0.9}, local.optimizer.lr: 0.6}
    EAMSGD:
      rule: {name: EAMSGD, beta: 0.9, alpha: 0.9}
      local: {optimizer: {lr: 0.1, momentum: 0.9, nesterov: true}, keep_state: true}
    Downpour: {rule: Downpour, local.optimizer.lr: 0.003}
    MajorityVote:
      rule: {name: MajorityVote, lr: 0.03, vote: {name: StochasticSign, bound: 0.1}}
      local: {epochs: null, steps: 1}
    Robust: {rule: {name: Robust, aggregator: GeometricMedian}}
    SharedStep:
      rule: {name: SharedStep, step: mean}
      local: {optimizer: {name: Armijo, lr: 1.0}, epochs: null, steps: 1, keep_state: true}
    Leader: {rule: {name: Leader, groups: 8, pull: 0.01, global_pull: 0.01}, local.optimizer.lr: 0.1}
    StochasticGradientPush: {rule: {name: StochasticGradientPush, topology: RandomPush}}
    ADPSGD:
      rule: {name: ADPSGD, topology: StaticExponential}
      local.optimizer.lr: 0.6
      rounds: 1920
      evaluate_every: 64
    AsyncSGD:
      rule: AsyncSGD
      local: {optimizer: {lr: 0.03}, epochs: null, steps: 1}
      rounds: 1920
      evaluate_every: 64
    FedAsync: {rule: FedAsync, local.optimizer.lr: 0.6, rounds: 1920, evaluate_every: 64}
    FedBuff: {rule: {name: FedBuff, buffer: 8}, rounds: 240, evaluate_every: 8}
    AsyncDiLoCo: {rule: {name: AsyncDiLoCo, buffer: 8, round_is: arrival}, rounds: 1920, evaluate_every: 64}
    AsyncEASGD: {rule: {name: AsyncEASGD, alpha: 0.6}, local.optimizer.lr: 0.6, rounds: 1920, evaluate_every: 64}
    AsyncDownpour: {rule: AsyncDownpour, local.optimizer.lr: 0.003, rounds: 1920, evaluate_every: 64}
    StreamingDiLoCo:
      rule: {name: StreamingDiLoCo, delay: 1, mix: 0.5}
      local: {optimizer: {name: AdamW, lr: 0.01}, epochs: null, steps: 10, keep_state: true}
    NoLoCo: {rule: NoLoCo}
    DESLOC: {rule: DESLOC, local: {optimizer: {name: AdamW, lr: 0.03, eps: 1.0e-3}, keep_state: true}}
    SparseLoCo: {rule: SparseLoCo, local.optimizer.lr: 0.01}
    DeMo: {rule: DeMo, local: {optimizer: {lr: 0.03}, epochs: null, steps: 1}}
  plot: {metric: loss, against: [client_updates, sim_seconds]}
  columns: [client_accuracy_mean, client_accuracy_worst]
