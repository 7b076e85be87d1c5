"""The names that raysim's modules had in earlier releases."""

from __future__ import annotations

import functools
import re
from collections.abc import Mapping

_MOVED_AFTER_FORMAT_8 = """
raysim.core                       raysim._core
    named=by_client_name own_code=user_training kinds=client_kinds layers=layer_settings local=local_training
    values=value_conversion callable_parts=callable_components arguments=function_arguments
raysim.core.common                raysim._core.common
    nested=nested_tensors plain_values=tensor_serialisation unread=placeholder_data usual_names=other_libraries_names
    tokens=token_counts
raysim.core.machine               raysim._core.machine
    children=child_processes imports=fast_imports portable=portable_kernels vectors=large_vectors
    job_memory=memory_limit
raysim.files                      raysim._core.files
    kept_inputs=job_input_cache on_driver=read_on_driver staging=atomic_writes installed=install_paths
raysim.files.tables               raysim._core.files.tables
    endings=extensions faults=table_errors first_row=header_detection names=name_matching numerals=number_parsing
    structure=structure_detection writing=csv_writer
raysim.user_code                  raysim._core.user_code
    as_built=component_copies own_modules=user_modules places=search_folders header=code_header record=code_record
    record_text=record_comparison
raysim.vision                     raysim._core.torchvision_import
raysim.engine                     raysim._clients
    host=worker kinds=client_kinds layout=row_layout own_function=user_client_function roster=client_names
    skipping=skipped_work statistics=batch_norm_statistics step_sizes=learning_rates table=broadcast_table
    terms=regularisers work=work_counts formulas=optimizer_formulas
raysim.engine.examples            raysim._clients.datasets
    computed_order=lazy_permutation measured_sets=evaluation_sets stored_order=epoch_position
raysim.engine.forms               raysim._clients.backends
    form=backend own=user_training private=dpsgd plain=plain_module agreement=gradient_check blocks=block_size
    kept_gradients=gradient_cache pieces=per_tensor_step step=local_step accumulation=gradient_accumulation
raysim.engine.fused               raysim._clients.numba_kernels
    factored=factored_first_layer whole_gradient=two_pass_steps tiles=tiled_matmul steps=optimizer_steps
    passes=forward_backward builder=program_builder seen_examples=distinct_examples
raysim.engine.fused.layers        raysim._clients.numba_kernels.layers
    joining=binary_operations moving=data_movement
raysim.engine.machine             raysim._clients.hardware
    alignment=memory_alignment kernels=hardware_fingerprint memory=memory_estimate stack_sizes=gpu_batch_size
    stacks=out_of_memory_retry steppers=fast_server_step
raysim.engine.own                 raysim._clients.user_training
    additions=regularisers calling=function_call client=client_context copies=copied_parameters
    generators=generator_seeding modules=client_modules named_gpu=gpu_detection passes=pass_counter
    reach=reachable_objects received=client_loss returned=return_values separate=evaluation_module
    stepping=training_loop
raysim.engine.private             raysim._clients.dpsgd
    clipped=clipped_gradients draws=batches_and_noise lots=poisson_batch
raysim.engine.rows                raysim._clients.rows
    kind_rows=client_kind_store mixing=gossip_mixing
raysim.engine.training            raysim._clients.training
    arithmetic=row_arithmetic by_layer=per_layer_optimizer passes=forward_passes per_row=per_row_hyperparameters
raysim.network                    raysim._clients.neural_network
    chain=linear_chain function=functional_call modes=train_eval_modes read_back=export_check
    scores=classifier_outputs view=client_view shared_state=buffers_and_frozen_weights step_keys=dropout_keys
    example_gradients=per_example_gradients
raysim.network.checks             raysim._clients.neural_network.checks
    proof=trial_step plain_steps=plain_pytorch_steps
raysim.network.layers             raysim._clients.neural_network.layers
    undropped=before_dropout without_gpu=cuda_to_cpu torch_functions=function_overrides
raysim.channel                    raysim._exchange.channel
    abstaining=sign_abstention answer=block_reply arrivals=async_arrivals groups=hierarchical
    lent_values=server_value_copies over_senders=sparse_mean recorded=message_recorder sending=client_uplink
    uncounted=uncounted_cost_warnings watched=privacy_read_tracking ledger=round_ledger
raysim.channel.at_server          raysim._exchange.channel.at_server
    held_sums=lazy_means by_kind=by_client_kind ring_sums=all_reduce_rounding server_side=server_training
    server_statistics=batch_norm_averaging
raysim.clock                      raysim._exchange.clock
    fitting=device_checks flight=in_flight_clients kinds=base_classes task_draws=async_task_sampling
raysim.evaluation                 raysim._exchange.evaluation
    by_function=user_function client_numbers=client_metrics kind_models=client_kind_models returned=return_values
raysim.rule                       raysim._exchange.rule
raysim.experiment                 raysim._exchange.experiment_protocol
raysim.runtime                    raysim._coordinator
    conduct=run_driver experiment_pictures=experiment_figures incremental=incremental_run
raysim.runtime.actors.local_fleet raysim._coordinator.worker_group
raysim.runtime.audit              raysim._coordinator.audit
    on_host=on_worker original=network_copy_check
raysim.runtime.earlier            raysim._coordinator.legacy
    format_7_own_parts=format_7_user_components
raysim.runtime.folder             raysim._coordinator.run_folder
    abandoned=crashed_runs run_folder=writer
raysim.runtime.laws               raysim._coordinator.invariants
    laws=invariants playing=run_rounds specimen=small_experiment comparing=compare_runs
raysim.runtime.listeners          raysim._coordinator.listeners
    logged_runs=logger_listener telemetry=ray_metrics
raysim.runtime.measuring          raysim._coordinator.measuring
    guessed_loss=guessed_loss_check
raysim.runtime.preparation        raysim._coordinator.preparation
    footprint=peak_memory least_memory=minimum_memory reuse=preparation_cache single_clients=unbatched_optimizers
    sizes=memory_sizes statistics_fit=batch_norm_checks
raysim.runtime.privacy            raysim._coordinator.privacy
    watched_rule=rule_leak_detection secret_cohort=hidden_cohort_size
raysim.runtime.rounds             raysim._coordinator.rounds
    candidates=candidate_losses
raysim.runtime.actors             raysim._actors
    ray_fleet=ray_worker_group waiting_actors=warm_actors slices=column_slices
raysim.runtime.on_ray             raysim._actors.run_on_ray
raysim.runtime.cluster            raysim._actors.cluster
    seats=unreserved_placement reaper=orphan_reaper reserving=reservations
raysim.runtime.snapshot           raysim._actors.snapshot
    changes=change_detection ending=exit_handlers gpu_questions=gpu_dependent_variables guard=side_effect_guard
    places=variable_paths prints=print_forwarding variables=module_variables
raysim.runtime.jobs               raysim._jobs
    local_room=local_capacity checkpoints=trial_checkpoints hardware=hardware_choice pool=worker_pool
    worker=pool_worker reporting=event_reporting
raysim.runtime.jobs.calls         raysim._coordinator.call_context
raysim.runtime.processes          raysim._jobs.hardware_description
raysim.runtime.idle_workers       raysim._jobs.idle_workers
raysim.study                      raysim._jobs.study
    cells=table_cells comparable=comparable_metrics derived=ablations differences=paired_differences
    estimates=difference_estimates grid=conditions kept_code=code_archive overwritten=condition_conflicts
    redoing=redo_variant remarks=caveats samples=run_outcomes shipped=built_in_studies
    stated_settings=settings_in_prose summary=curves_and_heat_maps protocol=protocol_text verifying=verify_cell
raysim.study.earlier_studies      raysim._jobs.study.legacy.studies
raysim.simulation                 raysim._experiment.simulation
raysim.experiment_file            raysim._experiment.experiment_file
raysim.stopping                   raysim._experiment.stopping
raysim.rule_fit                   raysim._experiment.rule_checks
raysim.result                     raysim._experiment.result
raysim.saving                     raysim._experiment.model_export
raysim.spec                       raysim._experiment.config
raysim.stored                     raysim._experiment.storage
    effects=field_effects identity=result_matching mirror=url_mirror origin=provenance outline=data_outline
    owner=folder_lock network_source=rebuild_network single_parts=load_component storage=file_io
    same_experiment=experiment_comparison
raysim.stored.earlier             raysim._experiment.storage.legacy
raysim.report                     raysim._report
    above_display=output_above_progress brief=experiment_repr ended_run=result_protocol headline=headline_metric
    job_answer=job_summary judging=run_scoring maths=math_labels output=broken_pipe paired=paired_statistics
    set_names=test_set_names view=plot_options written_table=formatted_table
raysim.report.figures             raysim._report.figures
    good_range=axis_range
raysim.cli                        raysim._tools.cli
    answers=job_output comparing=compare machine=describe_doctor_bench plotting=plot predictions=predict running=run
    tokens=tokenize files=output_files reading=read_runs
raysim.describe                   raysim._tools.describe
    known_parts=component_catalogue pages=reference_pages
raysim.doctor                     raysim._tools.doctor
    form=backend finding=diagnosis
raysim.planning                   raysim._tools.planning
    unlimited=without_budgets shortened=shortened_runs many_runs=job_forecast replay=schedule_replay
raysim.proposal                   raysim._tools.new_experiment
    roles=column_roles survey=column_survey names=name_heuristics downloads=known_datasets language=language_model
raysim.service                    raysim._tools.submit
    job=job_entrypoint states=run_states packing=upload overview=cluster_overview
raysim.web                        raysim._tools.web
    site=server_state dashboard=ray_dashboard picture_calls=figure_calls picture_routes=figure_routes
raysim.web.queue                  raysim._tools.web.queue
    mistake_lines=error_lines untrusted=untrusted_yaml started_run=run_process
raysim.bench                      raysim._tools.bench
    drawn=random_networks blocks=random_graph_blocks one=one_measurement own_code=training_function private=dpsgd
    large=large_models paired=paired_timing reference=pytorch_baseline
raysim.checking                   raysim._tools.check
raysim.job_folder                 raysim._tools.job_folder
raysim.data.common                raysim.data.common
    made_once=shared_cache first_reading=job_data_cache plain_copies=npy_cache usage=unused_input_warning
    repeated_rows=duplicate_rows extras=optional_packages owners=client_attributes several_inputs=multiple_inputs
raysim.data.pytorch               raysim.data.pytorch
    when_needed=lazy_rows unreadable=non_array_datasets own_items=user_items client_sets=client_datasets
    given_loaders=user_loaders
raysim.data.tokens.earlier_text   raysim.data.tokens.legacy.text
raysim.data.partitions.dealing    raysim.data.partitions.helpers
raysim.data.own_function          raysim.data.user_data
raysim.metrics.own_metric         raysim.metrics.function_metric
raysim.models.less_padding        raysim.models.length_bucketing
raysim.privacy.planned            raysim.privacy.noise_calibration
raysim.privacy.examples           raysim.privacy.example_accounting
raysim.selection.chosen           raysim.selection.chosen_ids
raysim.selection.fitting          raysim.selection.compatibility_checks
raysim.selection.reach            raysim.selection.reachable_clients
raysim.compressors.selection      raysim.compressors.exact_topk
raysim.tuning.definition          raysim.tuning.sweeps.definition
raysim.tuning.single_sweep        raysim.tuning.sweeps.single_sweep
raysim.tuning.running             raysim.tuning.sweeps.running
raysim.tuning.route               raysim.tuning.sweeps.ray_tune_choice
raysim.tuning.expected_work       raysim.tuning.sweeps.expected_work
raysim.tuning.run_checks          raysim.tuning.sweeps.run_checks
raysim.tuning.run_lengths         raysim.tuning.sweeps.run_lengths
raysim.tuning.sweep_block         raysim.tuning.sweeps.sweep_config
raysim.tuning.sweep_checks        raysim.tuning.sweeps.sweep_checks
raysim.tuning.sweep_metric        raysim.tuning.sweeps.sweep_metric
raysim.tuning.sweep_work          raysim.tuning.sweeps.sweep_work
raysim.tuning.records             raysim.tuning.storage.run_records
raysim.tuning.resuming            raysim.tuning.storage.resuming
raysim.tuning.run_cache           raysim.tuning.storage.run_cache
raysim.tuning.stored_sweep        raysim.tuning.storage.stored_sweep
raysim.tuning.sweep_folder        raysim.tuning.storage.sweep_folder
raysim.tuning.sweep_outline       raysim.tuning.storage.sweep_outline
raysim.tuning.sweep_text          raysim.tuning.storage.sweep_yaml
raysim.tuning.spaces              raysim.tuning.search.spaces
raysim.tuning.field_spaces        raysim.tuning.search.field_spaces
raysim.tuning.folder_reports      raysim.tuning.results.folder_reports
raysim.tuning.bench               raysim.tuning.benchmarks.vectorised_sweep
raysim.tuning.sweep_bench         raysim.tuning.benchmarks.sweep_bench
raysim.tuning.jax_sweep           raysim.tuning.benchmarks.jax_sweep
raysim.tuning.plain_sweep         raysim.tuning.benchmarks.plain_sweep
raysim.tuning.earlier             raysim.tuning.legacy
raysim.tuning.regimes.grid_search raysim.tuning.legacy.regimes_grid_search
raysim.tuning.population          raysim.tuning.vectorised
    population=run_together divisible=splittable_stacks limits=eligibility own_rules=user_rules
    merging=merge_hyperparameters agreement=single_run_check
raysim.tuning.tune                raysim.tuning.ray_tune
    trial_room=trial_resources given_objects=user_objects given_search=user_search judging=reported_metric
    proposals=unique_searcher search=optuna_search trial_work=trial_base
raysim.tuning.search              raysim.tuning.search
    declared=default_ranges local_steps=neighbours model=surrogate_model
raysim.tuning.variants            raysim.tuning.variants
    tuning_luck=tuning_variance
raysim.tuning.regimes             raysim.tuning.regimes
    laws=scaling_laws law_texts=scaling_law_texts noise=noise_scale stepsize=learning_rate_search watch=progress
    fits=critical_size_fits
raysim.tuning.papers              raysim.tuning.papers
    better_tuning=tuning_uncertainty size=experiment_scale
"""
"""An old and a new prefix, and ``old=new`` for the files below it that were renamed. The longest prefix counts."""

_SPLIT_OR_MERGED = """
raysim.cli.pictures               raysim._tools.cli.plot raysim._tools.cli.compare
raysim.cli.predict                raysim._tools.cli.plan
raysim.config                     raysim._experiment.config load=raysim._experiment.config.load
raysim.core.flower_names          raysim._core.common.other_libraries_names raysim._core.common.name_hints
raysim.config.callable_parts      raysim._core.callable_components _again=_again
raysim.user_code.callable_parts   raysim._core.callable_components _again=_again
raysim.config.data_files          raysim._core.files.file_paths
raysim.config.dotted_paths        raysim._experiment.config.fields raysim._experiment.config.dotted_paths
    in_short=_short require_shallow=_require_shallow
raysim.config.file_paths          raysim._core.files.file_paths found=matching_paths
raysim.config.file_systems        raysim._core.files.file_systems
raysim.config.fingerprint         raysim._core.user_code.code_header raysim._core.user_code.fingerprint
raysim.config.folder_names        raysim._core.files.folder_names
raysim.config.import_paths        raysim._core.user_code.import_paths
raysim.config.object_parts        raysim._core.user_code.fingerprint parts=_parts PLAIN=_PLAIN
raysim.config.yaml_reader         raysim._experiment.config.yaml_text read_value=read_line
raysim.config.yaml_scalars        raysim._experiment.config.yaml_text with_floats=_with_floats
raysim.config.yaml_writer         raysim._experiment.config.yaml_text
raysim.core.batches               raysim._clients.batches raysim._clients.neural_network.batch
raysim.core.chain                 raysim._clients.neural_network.linear_chain
raysim.core.channel               raysim._exchange.channel.channel raysim._exchange.channel.server_context
    Desk=ServerContext
raysim.core.clients               raysim._exchange.channel.clients
raysim.core.code                  raysim._exchange.channel.encoding
raysim.core.cohort                raysim._clients.broadcast_table raysim._clients.cohort
raysim.core.cohorts               raysim._clients.round_plan Plan=RoundPlan
raysim.core.columns               raysim._core.optimizer raysim._clients.training.row_arithmetic
raysim.core.compiled              raysim._clients.backends.compiled
raysim.core.execution             raysim._clients.execution
raysim.core.fleet                 raysim._exchange.channel.exchange
raysim.core.host                  raysim._exchange.channel.exchange raysim._clients.broadcast_table
    raysim._clients.worker
raysim.core.layout                raysim._clients.hardware.memory_alignment
raysim.core.local_training        raysim._clients.training.local_training Training=LocalTraining
raysim.core.mixing                raysim._clients.rows.gossip_mixing
raysim.core.population            raysim._clients.training.per_row_hyperparameters
raysim.core.reduction             raysim._exchange.channel.exchange
raysim.core.rows                  raysim._clients.rows.row_store
raysim.core.sending               raysim._exchange.channel.round_ledger raysim._exchange.channel.exchange
    raysim._exchange.channel.at_server.uplink raysim._exchange.channel.sender
raysim.core.state                 raysim._clients.client_state State=ClientState
raysim.core.task                  raysim._clients.neural_network.random_functions
raysim.core.terms                 raysim._clients.regularisers
raysim.core.training              raysim._clients.backends.backend raysim._clients.backends
    raysim._clients.backends.local_step
raysim.core.transforms            raysim._exchange.channel.transforms
raysim.core.vision                raysim._core.torchvision_import
raysim.data.apportion             raysim.data.partitions.helpers
raysim.data.files                 raysim._core.files.file_paths
raysim.doctor.process             raysim._tools.doctor.diagnosis Silent=NoAnswer
raysim.engine.exchange            raysim._exchange.channel.exchange raysim._clients.broadcast_table
    summed_by=raysim.old_names.summed_by
raysim.engine.summation           raysim._exchange.channel.exchange
raysim.engine.totals              raysim._exchange.channel.exchange total_update=raysim.old_names.total
    total_gradient=raysim.old_names.total
raysim.engine.workspace           raysim._clients.worker Workspace=Host
raysim.field_paths                raysim._experiment.config.fields raysim._experiment.config.reading
raysim.models.own_network         raysim.models.custom
raysim.network.channels_last      raysim._clients.neural_network.layers.cpu_layers ChannelsLast=CpuLayers
raysim.network.structure          raysim._clients.neural_network.copying
raysim.plan                       raysim._tools.planning
raysim.plan.calibration           raysim._tools.planning.measuring raysim._tools.planning.predicting
raysim.plan.calls                 raysim._tools.planning.measuring raysim._tools.planning.predicting
raysim.plan.case                  raysim._tools.planning.measuring raysim._tools.planning.predicting
raysim.plan.check                 raysim._tools.planning.check
raysim.plan.facts                 raysim._tools.planning.measuring raysim._tools.planning.predicting
raysim.plan.layout                raysim._tools.planning.measuring raysim._tools.planning.predicting
raysim.plan.machines              raysim._tools.planning.machines
raysim.plan.model                 raysim._tools.planning.measuring raysim._tools.planning.predicting
raysim.plan.planning              raysim._tools.planning.measuring raysim._tools.planning.predicting
raysim.plan.recorder              raysim._tools.planning.measuring raysim._tools.planning.predicting
raysim.plan.table                 raysim._tools.planning.table
raysim.predict                    raysim._tools.planning
raysim.predict.actor_costs        raysim._tools.planning.measuring raysim._tools.planning.predicting
raysim.predict.assignment         raysim._tools.planning.measuring raysim._tools.planning.predicting
raysim.predict.bottlenecks        raysim._tools.planning.measuring raysim._tools.planning.predicting
raysim.predict.calibration        raysim._tools.planning.measuring raysim._tools.planning.predicting
raysim.predict.case               raysim._tools.planning.measuring raysim._tools.planning.predicting
raysim.predict.check              raysim._tools.planning.check
raysim.predict.cost_model         raysim._tools.planning.measuring raysim._tools.planning.predicting
    CUDA_BYTES=CUDA_CONTEXT
raysim.predict.dry_run            raysim._tools.planning.dry_run
raysim.predict.h200               raysim._tools.planning.h200
raysim.predict.machines           raysim._tools.planning.machines
raysim.predict.measurements       raysim._tools.planning.measuring raysim._tools.planning.predicting
raysim.predict.prediction         raysim._tools.planning.measuring raysim._tools.planning.predicting
raysim.predict.recorder           raysim._tools.planning.measuring raysim._tools.planning.predicting
raysim.predict.shortened          raysim._tools.planning.shortened_runs
raysim.predict.table              raysim._tools.planning.table
raysim.predict.unlimited          raysim._tools.planning.without_budgets
raysim.report.grid                raysim._jobs.study.curves_and_heat_maps figure=heat_maps
raysim.report.study               raysim._report.tables raysim._jobs.study.curves_and_heat_maps
raysim.rules.personal             raysim.rules.client_models raysim.rules.local_checks
    require_two_memories=require_one_memory require_short=require_short_steps
raysim.rules.plain                raysim._clients.optimizer_formulas raysim.rules.local_checks
    one_gradient=require_one_gradient
raysim.runtime.actors.host_lost   raysim._coordinator.worker_group
raysim.runtime.capacity           raysim._actors.cluster.capacity
raysim.runtime.checkpoint         raysim._experiment.storage.checkpoint
raysim.runtime.claim              raysim._experiment.storage.folder_lock Claim=FolderOwner
raysim.runtime.client_actor       raysim._actors.client_actor
raysim.runtime.drive              raysim._coordinator.launch
raysim.runtime.fleet              raysim._coordinator.worker_group
raysim.runtime.folder.checkpoint  raysim._experiment.storage.checkpoint
raysim.runtime.folder.client_models raysim._experiment.storage.client_models
raysim.runtime.folder.clients_file raysim._experiment.storage.reading read=read_clients
raysim.runtime.folder.data_notes  raysim._experiment.storage.reading read=read_data_notes
raysim.runtime.folder.digests     raysim._experiment.storage.provenance
    of_file=raysim._experiment.storage.manifest.file_digest
raysim.runtime.folder.experiment_file raysim._experiment.storage.provenance written=experiment_text
    headed=with_versions prints=comparable_yaml read=parse_experiment
    changed=raysim._experiment.storage.result_matching.changed_fields Another=raysim._core.plugin.ConfigError
raysim.runtime.folder.foreign_files raysim._experiment.storage.folder_lock harmless=is_system_file refused=not_empty
    remove=remove_run
raysim.runtime.folder.json_records raysim._experiment.storage.manifest parsed=parse_json status=parse_status
raysim.runtime.folder.layer_names raysim._experiment.storage.reading read=read_layer_names
raysim.runtime.folder.logger_ids  raysim._coordinator.listeners.logger_listener
raysim.runtime.folder.manifest    raysim._experiment.storage.manifest
raysim.runtime.folder.metrics_file raysim._experiment.storage.manifest Digest=MetricsDigest read=parse_metrics
raysim.runtime.folder.new_folder  raysim._coordinator.run_folder.writer
raysim.runtime.folder.origin      raysim._experiment.storage.provenance
raysim.runtime.folder.owner       raysim._experiment.storage.folder_lock
raysim.runtime.folder.owner_process raysim._experiment.storage.folder_lock
raysim.runtime.folder.read_files  raysim._experiment.storage.reading begun=read_status_or_start
raysim.runtime.folder.reading     raysim._experiment.storage.reading
raysim.runtime.folder.recovery    raysim._coordinator.run_folder.resuming
raysim.runtime.folder.resume_checks raysim._coordinator.run_folder.resuming
raysim.runtime.folder.row_files   raysim._experiment.storage.checkpoint
raysim.runtime.folder.run_record  raysim._coordinator.run_folder.writer
raysim.runtime.folder.storage     raysim._experiment.storage.file_io
raysim.runtime.folder.upload      raysim._experiment.storage.file_io
raysim.runtime.mailbox            raysim._actors.transport
raysim.runtime.mirror             raysim._experiment.storage.file_io
raysim.runtime.node_facts         raysim._actors.cluster.node_facts
raysim.runtime.placing            raysim._actors.cluster.placement_groups
raysim.runtime.post               raysim._actors.transport
raysim.runtime.ray_fleet          raysim._actors.ray_worker_group
raysim.runtime.rule_round         raysim._coordinator.coordinator
raysim.runtime.storage            raysim._core.files.file_systems raysim._experiment.storage.file_io
raysim.runtime.survey             raysim._actors.cluster.survey
raysim.runtime.telling            raysim._coordinator.listeners.events
raysim.runtime.turns              raysim._actors.cluster.reservations
raysim.service.lines              raysim._tools.submit.log_reader
raysim.service.studies            raysim._tools.submit.submitting submit=submit_study
raysim.spec.builder               raysim._experiment.config.reading
raysim.spec.from_file             raysim._experiment.config.reading raysim._experiment.experiment_file
    load=raysim._experiment.config.load
raysim.spec.part_names            raysim._experiment.config.registry nearest=suggestion
raysim.spec.writer                raysim._experiment.config.writing
raysim.study.two_way              raysim._jobs.study.curves_and_heat_maps figure=heat_maps
raysim.study_runs                 raysim._jobs.study.run_folders
raysim.variants                   raysim._jobs.study.variants Block=StudyConfig
raysim.tuning.block               raysim.tuning.sweeps.definition Block=SweepConfig
raysim.tuning.choice              raysim.tuning.storage.run_records said=selection_bias_note
raysim.tuning.drawing             raysim.tuning.results.figures
raysim.tuning.explore             raysim.tuning.ray_tune.runner
raysim.tuning.folder              raysim.tuning.storage.sweep_folder
raysim.tuning.going_on            raysim.tuning.storage.resuming
raysim.tuning.here                raysim.tuning.sweeps.running
raysim.tuning.in_process          raysim.tuning.sweeps.running
raysim.tuning.labels              raysim.tuning.search.spaces
raysim.tuning.listening           raysim.tuning.ray_tune.callbacks
raysim.tuning.live                raysim.tuning.results.progress
raysim.tuning.logged_trials       raysim.tuning.results.progress
raysim.tuning.parallel_coordinates raysim.tuning.results.figures figure=parallel_coordinates
raysim.tuning.paths               raysim._experiment.config.fields raysim._experiment.config.reading
    raysim._experiment.config.differences
raysim.tuning.plan                raysim.tuning.search.spaces raysim.tuning.sweeps.definition Plan=SweepDefinition
    is_sweep=raysim.old_names.is_sweep
raysim.tuning.plots               raysim.tuning.results.figures
raysim.tuning.population.calls    raysim.tuning.vectorised.trial
raysim.tuning.population.grouping raysim.tuning.vectorised.run_together
raysim.tuning.population.host     raysim.tuning.vectorised.stack
raysim.tuning.population.many     raysim.tuning.vectorised.run_together
raysim.tuning.population.requests raysim.tuning.vectorised.trial
raysim.tuning.population.stacked_host raysim.tuning.vectorised.stack
raysim.tuning.population.values   raysim.tuning.vectorised.merge_hyperparameters
raysim.tuning.regimes.block       raysim.tuning.regimes.regimes_config Block=RegimesConfig
raysim.tuning.regimes.finding     raysim.tuning.regimes.result
raysim.tuning.regimes.plots       raysim.tuning.regimes.figure
raysim.tuning.regimes.regimes_files raysim.tuning.regimes.probe
raysim.tuning.regimes.report      raysim.tuning.regimes.regimes_config raysim.tuning.regimes.advice
raysim.tuning.room                raysim.tuning.ray_tune.runner
raysim.tuning.schedulers          raysim.tuning.ray_tune.schedulers
raysim.tuning.sweep_config        raysim.tuning.sweeps.definition
raysim.tuning.trainable           raysim.tuning.ray_tune.trainable
raysim.tuning.tune.resources      raysim.tuning.ray_tune.runner
raysim.tuning.tune.search         raysim.tuning.ray_tune.runner
raysim.tuning.tuned               raysim.tuning.ray_tune.runner
raysim.tuning.varied_fields       raysim.tuning.sweeps.definition
raysim.tuning.varied_files        raysim.tuning.storage.resuming
"""
"""Modules that were gone by format 8: the modules that have their contents now, and ``old=new`` for changed names."""

SUBFOLDERS = {
    "raysim.channel": ["at_server"],
    "raysim.core": ["common", "machine"],
    "raysim.data": ["common", "pixels", "pytorch", "tokens"],
    "raysim.engine": ["examples", "machine", "rows", "training"],
    "raysim.engine.fused": ["layers"],
    "raysim.network": ["checks", "layers", "tracing"],
    "raysim.report": ["figures"],
    "raysim.runtime": ["listeners", "measuring", "preparation", "privacy", "rounds"],
    "raysim.tuning": ["earlier", "results"],
}
"""Folders whose modules were in the folder above up to format 5."""
_RENAMED = {
    "raysim.engine.forms.agreement": "raysim.engine.agreement",
    "raysim.engine.forms.blocks": "raysim.engine.blocks",
    "raysim.engine.forms.fused_choice": "raysim.engine.fused_choice",
    "raysim.evaluation.personal_models": "raysim.evaluation.own_models",
    "raysim.network.checks.model_loss": "raysim.network.own_loss",
    "raysim.rules.client_models": "raysim.rules.own",
}
"""Further modules that moved as a whole between formats 5 and 8, with their names in format 5."""


def _rows(table: str) -> list[list[str]]:
    """Return the words of each row. Indented lines continue a row."""
    return [row.split() for row in re.split(r"\n(?! )", table.strip())]


_NEW_PREFIXES = {old: new for old, new, *_ in _rows(_MOVED_AFTER_FORMAT_8)}
for _old, _new, *_files in _rows(_MOVED_AFTER_FORMAT_8):
    _NEW_PREFIXES |= {f"{_old}.{a}": f"{_new}.{b}" for a, b in (file.split("=") for file in _files)}
_OLD_PREFIXES = {new: old for old, new in _NEW_PREFIXES.items()}


def _replace_prefix(module: str, prefixes: Mapping[str, str]) -> str:
    prefix = module
    while prefix and prefix not in prefixes:
        prefix = prefix.rpartition(".")[0]
    return prefixes[prefix] + module.removeprefix(prefix) if prefix else module


def current_name(module: str) -> str:
    """Return today's name of a module of format 8."""
    return _replace_prefix(module, _NEW_PREFIXES)


SPLIT_MODULES = {old: words for old, *words in _rows(_SPLIT_OR_MERGED)}
SPLIT_MODULES |= {old: [current_name(new)] for new, old in _RENAMED.items()}


@functools.cache
def name_in_digests(module: str) -> str:
    """Return the name that a module had in format 5. Stored digests of the user's code have that name."""
    module = _replace_prefix(module, _OLD_PREFIXES)
    *package, folder, name = ["", *module.split(".")]
    above = ".".join(package[1:])
    return _RENAMED.get(module, f"{above}.{name}" if folder in SUBFOLDERS.get(above, ()) else module)
