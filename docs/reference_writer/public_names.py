"""What is public, and so what the reference shows.

The public names are those in the ``__all__`` of ``raysim``, ``raysim.parts``, ``raysim.tuning`` and the packages of
components. Their arguments and fields are public with them. Any other member is public only if it is listed here.
"""

from __future__ import annotations

import raysim as rs
from raysim import parts, tuning
from raysim._report.job_report_data import JobReport

MEMBERS: dict[object, str] = {
    rs.events: "Event Waiting Warned Ready Timed Resumed Evaluated RoundDone Saved Ended Listener",
    JobReport: "text figure",
    rs.models.LoRA: "merged",
    rs.optimizers.Constants: "at mass sgd_rate mass_rate critical_sizes",
    rs.probes.GradientDeviation: "fit",
    rs.Result: """
        metrics clients status reason totals seconds x_P folder data_notes kinds headline simulation label
        model server_models cohort uninterrupted weights predict save table plot save_figures read
    """,
    rs.Simulation: "load split initial_model run to_yaml from_yaml replaced",
    rs.Study: """
        runs variants seeds tuning headline from_yaml of_rules of_attacks run read experiments table
        differences report curves write figure plot
    """,
    tuning.Regimes: "errors findings from_yaml run table text report figure predict best_at expected",
    tuning.Sweep: """
        folder runs exists total failed read run report choice table to_optuna trials curves notes missing
        figure best best_yaml printed
    """,
    tuning.VariantSweep: """
        variants folder exists runs failed total read run table winners trials curves edges notes report
        missing choice figure best best_yaml
    """,
    parts.Aggregator: "keeps by_coordinate fit combine",
    parts.Arrivals: """
        ids number round staleness_C starts_CP working now key sends_between answer assign wake_at sum each
        note ignore_diverged_clients
    """,
    parts.Asynchronous: "arrivals grace_time local_steps work arrive round",
    parts.Attack: "fills fit lie apply",
    parts.Augmentation: "fit changed",
    parts.Availability: "rows names next until fit",
    parts.Client: "received loss",
    parts.Clients: """
        total reports dataset share_examples model round ids weights number kinds participation columns
        trained_shapes head_names public flops groups all_informed lr bits_down key module write server_model
        on_gpu server_computes initial mean weighted sum rows combine run observed_model mix neighbours best
        fetch note ignore_diverged_clients
    """,
    parts.ClientState: "rows operand add look",
    parts.Cohort: """
        round ids_C weight_C state measure P kinds kind statistics names shapes trained_shapes head_names
        scores kept_names classes total sizes_N seed device local optimizers lr steps_C relative_size_C public
        split module trained require_one_step_size key train update optimizer_state gradient loss outputs sum
        label_counts data count of read_neighbours on_delivery report
    """,
    parts.Compressor: """
        unbiased remembers on_zero quantises dense for_sums cautions encode decode apply split error
    """,
    parts.Data: "defines_loss tests_training_data is_read_in_one_pass load numbers",
    parts.Distribution: "known rows names draw fit",
    parts.Experiment: """
        local keep rule uplink downlink cohort selection devices waiting rounds seed evaluation probes
        cohort_size
    """,
    parts.Field: "floats",
    parts.InBasis: "turn",
    parts.Kinds: "holders",
    parts.Levels: "undone done",
    parts.Logger: "package cure require open",
    parts.LoggerRun: "id last_round log close",
    parts.Loss: """
        reads_all_labels outputs_per_class of_batch applies_sigmoid whole_batch per_example hits applied_to
    """,
    parts.Metric: "better takes_logits column fit measure",
    parts.Model: "output build",
    parts.ModelWithKinds: "kinds conflicts_in",
    parts.Net: "scores parameters features_and_outputs features head loss with_parameters scaled",
    parts.Objective: "gradients inputs",
    parts.Optimizer: """
        searches reported counted gradients layerwise clippable needs_plain_mean reads layers_of fit_layers
        init update step
    """,
    parts.Partition: "split",
    parts.Plugin: "example_fields tuned_fields neutral_values check conflicts_in unused_fields warnings_in",
    parts.Pool: """
        round size total state sizes_N names_N speed_N now available_N times_N last_N late_N seconds_N loss_N
        available key uniform draw draw_by_size ask_loss
    """,
    parts.Probe: "after any_clients measure",
    parts.Pull: "apply",
    parts.Rule: """
        ignores_local_lr keeps_head two_level_groups round informed models personal_models weight_factors
        predict
    """,
    parts.RuleTraits: """
        own_models personal whole_models pushes everyone waits exchanges rows_sent gradients_per_step
        own_downlink compresses gathers sends_other_numbers stacks kept_rows averages several_models
        local_needs needs_one_step_size takes_plain_mean trains_alone has_lasting_workers restarts_optimizer
        only_gossips needs_public trains_at_server sends_after_training fetched_rows fit drawn_steps
    """,
    parts.Schedule: "by_step value",
    parts.Scores: "logits outputs",
    parts.Selection: "remembers may_choose_nobody choose fit",
    parts.Sender: "key_C x_P key memory within hostile",
    parts.Server: "finite at step averaging parts of",
    parts.ServerModel: "module head scores classifies train forward outputs row",
    parts.ServerTrainingContext: "server_computes public key server_model",
    parts.Shapes: "only",
    parts.Shards: "number is_shared sizes_N weights_N",
    parts.StepLoss: "value_and_grad value picked key",
    parts.streams: "key bits order uniform normal integers permutation choice gamma",
    parts.Table: "rows",
    parts.Term: "value",
    parts.Tokenizer: "has_fixed_vocabulary fit restored",
    parts.Topology: "varies one_way drawn_as fit mixing",
    parts.Transform: """
        covers adds_privacy_noise watches fills last lengths_vary on_data fit poison told apply received
        settle
    """,
    parts.Waiting: "ends fit most counted",
}
"""The public attributes and methods of each class, and the public contents of each module without ``__all__``."""


def members_of(thing: object) -> list[str]:
    """Return the public members of a class or module, without those of its public bases."""
    return MEMBERS.get(thing, "").split()
