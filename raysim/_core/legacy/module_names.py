"""The names that raysim's modules had in earlier releases."""

from __future__ import annotations

import functools
import re
from collections.abc import Mapping

_MOVED_AFTER_FORMAT_8 = """
raysim.core                       raysim._core
    arguments=match_function_arguments callable_parts=callable_components dpsgd=dpsgd_settings
    gpu_arithmetic=gpu_precision_settings kinds=client_kinds layers=layer_settings local=local_training_settings
    named=values_by_client_name optimizer=optimizer_interface own_code=user_training_components server=server_state
    values=value_conversion
raysim.core.common                raysim._core.common
    metric_names=common_metric_names nested=map_nested_tensors norms=safe_norms plain_values=tensor_serialisation
    tokens=token_counts torch_losses=recognise_torch_losses unread=placeholder_data usual_names=other_libraries_names
raysim.core.machine               raysim._core.machine
    children=child_sigterm_reset cores=usable_cores imports=fast_imports job_memory=memory_limit
    open_files=flush_open_files portable=portable_kernels private_names=private_api_lookup vectors=mmap_tensor_pool
raysim.files                      raysim._core.files
    file_paths=path_fields file_systems=fsspec_storage folder_names=check_folder_names installed=install_paths
    kept_inputs=job_input_cache on_driver=read_on_driver shared_arrays=memory_mapped_pickling staging=atomic_writes
    suffixes=case_insensitive_suffixes text_files=unicode_decoding
raysim.files.tables               raysim._core.files.tables
    columns=column_arrays decoding=decompress_and_decode endings=extensions faults=table_errors
    first_row=header_detection formats=format_detection names=name_matching numerals=number_parsing rows=joined_rows
    sources=parquet_and_dataframes structure=structured_or_prose text_tables=column_type_inference
    workbooks=excel_workbooks writing=csv_writer
raysim.user_code                  raysim._core.user_code
    errors=user_error_tracebacks header=yaml_code_header own_modules=user_modules
    places=find_moved_code record_text=record_comparison saved_variables=save_and_restore_variables
    sources=source_snapshot watched_variables=detect_variable_changes
raysim.vision                     raysim._core.torchvision_import
raysim.engine                     raysim._clients
    execution=backend_choice formulas=optimizer_formulas host=worker kinds=client_kinds layout=row_layout
    own_function=user_client_function_support roster=match_client_names round_plan=client_blocks
    rule_loss=rule_defined_loss skipping=skipped_work statistics=batch_norm_statistics step_sizes=learning_rates
    table=broadcast_table terms=regularisers work=work_counts
raysim.engine.examples            raysim._clients.datasets
    computed_order=lazy_permutation measured_sets=evaluation_sets row_file=row_file_reader stored_order=epoch_position
raysim.engine.forms               raysim._clients.backends
    accumulation=gradient_accumulation agreement=gradient_check blocks=block_size
    client_batches=batches_in_client_order compiled=torch_compiled form=backend fused=fused_numba
    fused_formulas=fused_optimizer_arrays gradients=gradient_backend inplace=inplace_linear
    kept_gradients=gradient_cache loop=client_loop own=user_training pieces=per_tensor_step
    plain=plain_module_training private=dpsgd stacked=stacked_vmap stacked_loss=stacked_rule_loss step=local_step
raysim.engine.fused               raysim._clients.numba_kernels
    arrays=array_views builder=program_builder cache=cache_folder exponential=exp_and_log
    factored=factored_first_layer factored_loops=factored_first_layer_loops file_rows=read_file_rows
    passes=forward_backward program=network_program row_loops=elementwise_and_topk
    seen_examples=gather_distinct_examples steps=optimizer_steps tiles=tiled_matmul
    whole_gradient=full_gradient_optimizer_steps
raysim.engine.fused.layers        raysim._clients.numba_kernels.layers
    joining=binary_operations moving=data_movement
raysim.engine.machine             raysim._clients.hardware
    alignment=memory_alignment allocator=malloc_tuning global_generators=global_random_generators
    gpu_choice=gpu_or_cpu_choice kernels=hardware_fingerprint memory=memory_estimate stack_sizes=clients_per_gpu_batch
    stacks=out_of_memory_retry steppers=fast_server_step
raysim.engine.own                 raysim._clients.user_training
    additions=regularisers calling=call_training_function client=client_context client_loaders=loaders_for_functions
    copies=match_copied_parameters function_device=move_to_function_device generators=generator_seeding
    loader=client_dataloader modules=client_modules named_gpu=detect_gpu_code passes=pass_counter
    plain_network=stateful_networks quick_copy=fast_network_copy reach=reachable_objects
    received=client_loss_on_module returned=return_values separate=evaluation_model_copy stepping=training_loop
    subsets=dataset_subsets
raysim.engine.private             raysim._clients.dpsgd
    clipped=clipped_gradients draws=batches_and_noise lots=poisson_batch
raysim.engine.rows                raysim._clients.rows
    kind_rows=client_kind_store mixing=gossip_mixing neighbours=neighbour_rows row_store=client_state_store
    sent_updates=recorded_updates
raysim.engine.training            raysim._clients.training
    arithmetic=row_arithmetic by_layer=per_layer_optimizer local_training=training_inputs_and_result
    passes=inference_passes per_row=per_trial_hyperparameters single_steps=step_by_step_training
raysim.network                    raysim._clients.neural_network
    batch=stacked_minibatch chain=linear_chain_training copying=copy_network example_gradients=per_example_gradients
    function=functional_call hidden_matrices=find_hidden_matrices modes=train_eval_modes
    packed_inputs=pack_multiple_inputs parametrized=pickle_parametrized_layers random_functions=keyed_random_functions
    read_back=export_check running_statistics=batch_norm_buffers scores=logits_detection
    shared_state=buffers_and_frozen_weights step_keys=dropout_keys tensors=array_to_tensor view=features_and_head
raysim.network.checks             raysim._clients.neural_network.checks
    errors=explain_layer_errors model_loss=model_computes_loss outputs=output_target_fit
    plain_steps=plain_pytorch_steps proof=trial_training_step
raysim.network.layers             raysim._clients.neural_network.layers
    cpu_layers=fast_cpu_layers masked_normalisation=masked_batch_norm stacked_attention=vmap_attention
    stacked_functions=vmap_replacements torch_functions=function_overrides undropped=values_before_dropout
    without_gpu=cuda_to_cpu
raysim.network.tracing            raysim._clients.neural_network.tracing
    recorded_weights=traced_weight_offsets recording=trace_forward stage_table=supported_functions
    stages=layer_descriptions
raysim.channel                    raysim._exchange.channel
    abstaining=sign_abstention answer=run_client_function arrivals=async_arrivals
    between_clients=peer_message_compression channel=transform_pipeline clients=clients_api
    encoding=message_bit_packing exchange=requests_and_replies groups=hierarchical ledger=round_ledger
    lent_values=server_value_copies named_shapes=parameter_shapes over_senders=sparse_mean
    plain_updates=update_sum_fast_path recorded=message_recorder sender=sender_state sending=client_uplink
    server_context=transform_server_context transforms=transform_base_classes uncounted=uncounted_cost_warnings
    watched=privacy_read_tracking
raysim.channel.at_server          raysim._exchange.channel.at_server
    by_kind=split_exchange_by_network held_sums=means_kept_on_workers ring_sums=all_reduce_rounding
    server_model=server_side_network server_side=server_training server_statistics=batch_norm_averaging
raysim.clock                      raysim._exchange.clock
    collectives=ring_collective_times equal_time=steps_by_client_speed fitting=device_checks flight=in_flight_clients
    group_clocks=group_server_clocks kinds=base_classes shared_link=fair_bandwidth_sharing
    task_draws=async_task_sampling
raysim.evaluation                 raysim._exchange.evaluation
    batch_statistics=reestimate_batch_norm by_function=call_evaluation_function client_numbers=client_metrics
    evaluation=evaluation_settings held_out=choose_held_out_examples kind_models=global_model_per_client_kind
    metric=metric_interface personal_models=evaluate_personal_models prediction=rule_prediction_hooks
    probe=probe_interface returned=return_values test_set=extra_test_sets
raysim.rule                       raysim._exchange.rule
raysim.experiment                 raysim._exchange.experiment_protocol
raysim.runtime                    raysim._coordinator
    conduct=run_driver experiment_pictures=experiment_figures incremental=incremental_run outcome=run_outcome
    restarts=restart_on_changed_buffers timeline=client_timelines
raysim.runtime.actors.local_fleet raysim._coordinator.worker_group
raysim.runtime.audit              raysim._coordinator.audit
    on_host=audit_on_worker original=network_copy_check schedule=audit_schedule torch_optimizer=reference_optimizer
    training=compare_with_pytorch
raysim.runtime.earlier            raysim._coordinator.legacy
    checkpoint_choices=checkpoint_device_and_backend format_4_privacy=format_4_privacy_bugs
    format_4_training=format_4_training_bugs format_5_clients=format_5_client_bugs format_5_rules=format_5_rule_bugs
    format_6_clients=format_6_client_bugs format_7_own_parts=format_7_user_component_bugs
    reader_corrections=data_reader_bugs reused_runs=reused_run_warnings
raysim.runtime.folder             raysim._coordinator.run_folder
    abandoned=mark_crashed_runs resuming=resume_checks run_folder=writer
raysim.runtime.laws               raysim._coordinator.invariants
    comparing=compare_runs findings=check_invariants laws=definitions on_gpu=check_rule_on_gpu
    playing=run_without_evaluation specimen=small_experiment
raysim.runtime.listeners          raysim._coordinator.listeners
    logged_runs=logger_listener telemetry=ray_metrics
raysim.runtime.measuring          raysim._coordinator.measuring
    cohort_table=per_client_round_records evaluating=evaluate_models function_evaluating=evaluate_with_user_function
    guessed_loss=guessed_loss_check recomputed_models=recompute_personal_models
raysim.runtime.preparation        raysim._coordinator.preparation
    client_groups=assign_hierarchy_groups client_kinds=build_client_networks device=choose_device
    execution_stage=choose_device_and_backend footprint=peak_memory least_memory=minimum_memory
    message_stage=build_channel_and_clock network_choice=network_call_mode network_stage=build_and_check_network
    resume_choices=settings_from_checkpoint reuse=preparation_cache server_hardware=server_step_device
    single_clients=detect_unbatched_optimizers sizes=memory_sizes statistics_fit=batch_norm_checks
    step_counters=refuse_warmup_counters
raysim.runtime.privacy            raysim._coordinator.privacy
    example_privacy=dpsgd_budgets guarantee=epsilon_validity secret_cohort=hidden_cohort_size
    watched_rule=rule_leak_detection
raysim.runtime.rounds             raysim._coordinator.rounds
    attackers=add_byzantine_clients candidates=candidate_losses first_message=measure_first_message
    ring_rounds=ring_membership_changes rounds=round_scheduler timed_round=steps_and_deadlines
    unused_settings=unused_setting_warnings
raysim.runtime.actors             raysim._actors
    loader_workers=dataloader_worker_pickling ray_fleet=ray_worker_group slices=column_slices
    waiting_actors=warm_actors
raysim.runtime.on_ray             raysim._actors.run_on_ray
raysim.runtime.cluster            raysim._actors.cluster
    driver_disk=driver_file_system driver_node=driver_file_transfer local_ray=start_local_ray
    node_facts=node_report_script reaper=orphan_reaper reserving=reservations seats=unreserved_placement
    survey=node_survey
raysim.runtime.snapshot           raysim._actors.snapshot
    changes=change_detection ending=run_exit_handlers gpu_questions=gpu_dependent_variables guard=side_effect_guard
    places=variable_paths prints=print_forwarding snapshot=code_snapshot variables=send_module_variables
raysim.runtime.jobs               raysim._jobs
    checkpoints=trial_checkpoints folder_runs=run_in_own_folder hardware=hardware_choice
    local_room=local_time_and_memory local_workers=local_worker_pool pool=worker_pool ray_workers=ray_worker_pool
    reporting=event_reporting searches=run_searches worker=pool_worker
raysim.runtime.jobs.calls         raysim._coordinator.job_task_context
raysim.runtime.processes          raysim._jobs.hardware_description
raysim.runtime.idle_workers       raysim._jobs.idle_worker_advice
raysim.study                      raysim._jobs.study
    cells=table_cells comparable=comparable_metrics compared_runs=build_compared_experiments
    condition_hints=condition_error_hints derived=ablations differences=paired_differences
    estimates=difference_estimates grid=conditions kept_code=code_archive measured_columns=check_requested_columns
    overwritten=condition_conflicts panels=condition_panels paper_files=export_for_paper
    pilot_runs=rounds_within_budget protocol=protocol_text remarks=caveats
    run_length=fit_schedules_to_length samples=outcomes_for_tests shipped=built_in_studies
    stated_settings=settings_in_prose stored_study=report_from_stored_runs study_outline=unfinished_study_metadata
    study_runs=execute_compared_runs summary=curves_and_heat_maps validation=keep_test_set_unused
    verifying=rerun_table_cell
raysim.study.study                raysim.tuning.studies.study
raysim.study.plan                 raysim.tuning.studies.plan
raysim.study.planning             raysim.tuning.studies.planning
raysim.study.running              raysim.tuning.studies.running
raysim.study.results              raysim.tuning.studies.results
raysim.study.study_report         raysim.tuning.studies.study_report
raysim.study.redoing              raysim.tuning.studies.set_variant_aside
raysim.study.earlier_studies      raysim._jobs.study.legacy.resume_old_studies
raysim.simulation                 raysim._experiment.simulation
raysim.experiment_file            raysim._experiment.experiment_file
raysim.stopping                   raysim._experiment.stop_rules
raysim.rule_fit                   raysim._experiment.component_compatibility
raysim.result                     raysim._experiment.result
raysim.saving                     raysim._experiment.model_export
raysim.spec                       raysim._experiment.config
    differences=diff_experiments fields=list_fields sweep_overrides=override_search_spaces
raysim.stored                     raysim._experiment.storage
    client_models=read_client_model digests=input_digests effects=effects_of_field_changes identity=result_matching
    mirror=local_mirror_of_url moved_files=find_moved_files network_source=rebuild_network origin=provenance
    outline=data_metadata owner=folder_lock reading=read_run_folder row_files=client_state_files
    same_experiment=refuse_changed_experiment single_parts=load_component storage=file_io
raysim.stored.earlier             raysim._experiment.storage.legacy
    inferred_outline=infer_data_metadata
raysim.report                     raysim._report
    above_display=output_above_progress bandwidth=time_against_bandwidth brief=experiment_repr charts=chart_data
    columns=column_definitions ended_run=result_protocol headline=headline_metric job_answer=print_job_report
    job_display=job_progress_display job_progress=job_progress_data job_report=job_report_data judging=run_scoring
    maths=math_labels notebook=notebook_output output=broken_pipe paired=paired_statistics plots=learning_curves
    set_names=check_test_set_names tables=run_tables targets=cost_to_target units=column_formatting view=plot_options
    written_table=formatted_table
raysim.report.figures             raysim._report.figures
    good_range=axis_range
raysim.cli                        raysim._tools.cli
    answers=job_output browser=serve_and_report common=read_experiments comparing=compare files=output_files
    jobs=cluster_jobs machine=describe_doctor_bench plotting=plot predictions=predict reading=read_runs running=run
    tokens=tokenize tuning=sweep_and_regimes
raysim.describe                   raysim._tools.describe
    commands=commands_as_markdown docstrings=parse_docstrings known_parts=component_catalogue members=api_as_markdown
    pages=reference_pages
raysim.doctor                     raysim._tools.doctor
    experiment=experiment_fits_cluster finding=diagnosis form=explain_backend
raysim.planning                   raysim._tools.planning
    check=check_predictions dry_run=paper_dry_run h200=h200_time_model machines=machine_specs many_runs=job_forecast
    measuring=measure_rounds replay=schedule_replay run_costs=measure_run_costs shortened=shortened_runs
    table=gpu_scaling_table unlimited=remove_budgets
raysim.proposal                   raysim._tools.new_experiment
    downloads=recognise_known_datasets draft=commented_yaml images=propose_for_images language=propose_language_model
    leaf=propose_for_leaf names=name_heuristics roles=column_roles survey=column_survey
    table_files=find_train_and_test_files tables=propose_for_tables texts=propose_for_text_columns
raysim.service                    raysim._tools.submit
    cluster=dashboard_client connection=dashboard_connection job=job_entrypoint job_kinds=detect_job_type
    overview=cluster_overview packing=upload slurm=ray_on_slurm states=run_states
raysim.web                        raysim._tools.web
    access=request_security cluster_calls=cluster_actions dashboard=cluster_connection picture_calls=draw_figures
    picture_routes=figure_routes report_file=standalone_html root_paths=safe_paths site=server_state
raysim.web.queue                  raysim._tools.web.queue
    mistake_lines=error_lines started_run=run_process untrusted=untrusted_yaml
raysim.bench                      raysim._tools.bench
    blocks=random_graph_blocks decoder=decoder_model_timing drawn=random_networks large=large_models
    layers=networks_from_layer_lists losses=rule_loss_timing machine=machine_flops measuring=timing_helpers
    networks=typical_networks one=one_measurement own_code=training_function paired=paired_timing private=dpsgd
    reference=pytorch_baseline selection=client_selection_timing server=server_step_timing start=startup_timing
raysim.checking                   raysim._tools.check
raysim.job_folder                 raysim._tools.open_job_folder
raysim.web.index                  raysim._tools.web.index
    sweep_order=configuration_order
raysim.data.common                raysim.data.common
    archives=numpy_archives convert=convert_to_numpy examples=examples_to_dataset extras=optional_packages
    first_reading=job_data_cache made_once=cross_process_cache owners=client_attributes plain_copies=npy_cache
    repeated_rows=duplicate_rows several_inputs=multiple_inputs spelling=normalise_spelling usage=unused_input_warning
raysim.data.pytorch               raysim.data.pytorch
    client_sets=client_datasets example_keys=example_identities given_loaders=loader_index_ranges
    items=items_to_arrays own_items=original_items sampled_examples=count_sampled_examples
    unreadable=non_array_datasets when_needed=lazy_rows
raysim.data.tokens.earlier_text   raysim.data.tokens.legacy.text
raysim.data.partitions.dealing    raysim.data.partitions.helpers
raysim.data.own_function          raysim.data.user_data
raysim.data.pixels                raysim.data.pixels
    images=standardise_images vision_files=find_mnist_and_cifar
raysim.data.tables                raysim.data.tables
    columns=required_columns fields=config_field_types file_clients=one_client_per_file new_rows=predict_new_rows
    onnx_program=onnx_export prediction_rows=append_predictions program_check=check_exported_model
    rows=resolve_files_and_columns script_copy=write_predict_script test_rows=encode_test_rows
    training_files=exclude_non_training_files
raysim.data.tokens                raysim.data.tokens
    documents=read_documents run_tokenizer=find_run_tokenizer speeches=split_play_by_speaker
    structured=structured_file_warning token_indices=megatron_index_files token_rows=texts_to_token_rows
raysim.metrics.own_metric         raysim.metrics.function_metric
raysim.models.less_padding        raysim.models.length_bucketing
raysim.privacy.planned            raysim.privacy.noise_calibration
raysim.privacy.examples           raysim.privacy.example_accounting
raysim.selection.chosen           raysim.selection.chosen_ids
raysim.selection.fitting          raysim.selection.compatibility_checks
raysim.selection.reach            raysim.selection.reachable_clients
raysim.compressors.selection      raysim.compressors.exact_topk
raysim.tuning.definition          raysim.tuning.sweeps.definition
raysim.tuning.single_sweep        raysim.tuning.sweeps.sweep_without_variants
raysim.tuning.running             raysim.tuning.sweeps.running
raysim.tuning.route               raysim.tuning.sweeps.ray_tune_choice
raysim.tuning.expected_work       raysim.tuning.sweeps.forecast_stages
raysim.tuning.run_checks          raysim.tuning.sweeps.run_warnings
raysim.tuning.run_lengths         raysim.tuning.sweeps.rounds_within_budget
raysim.tuning.sweep_block         raysim.tuning.sweeps.sweep_config
raysim.tuning.sweep_checks        raysim.tuning.sweeps.sweep_checks
raysim.tuning.sweep_metric        raysim.tuning.sweeps.sweep_metric
raysim.tuning.sweep_work          raysim.tuning.sweeps.running_sweep_state
raysim.tuning.records             raysim.tuning.storage.run_records
raysim.tuning.resuming            raysim.tuning.storage.resuming
raysim.tuning.run_cache           raysim.tuning.storage.run_cache
raysim.tuning.stored_sweep        raysim.tuning.storage.read_sweep_yaml
raysim.tuning.sweep_folder        raysim.tuning.storage.sweep_folder
raysim.tuning.sweep_outline       raysim.tuning.storage.sweep_metadata
raysim.tuning.sweep_text          raysim.tuning.storage.write_sweep_yaml
raysim.tuning.spaces              raysim.tuning.search.spaces
raysim.tuning.field_spaces        raysim.tuning.search.typed_spaces
raysim.tuning.folder_reports      raysim.tuning.results.report_from_folder
raysim.tuning.bench               raysim.tuning.benchmarks.vectorised_sweep
raysim.tuning.sweep_bench         raysim.tuning.benchmarks.sweep_bench
raysim.tuning.jax_sweep           raysim.tuning.benchmarks.jax_sweep
raysim.tuning.plain_sweep         raysim.tuning.benchmarks.plain_sweep
raysim.tuning.earlier             raysim.tuning.legacy
    probes=old_regime_trials released_fields=old_experiment_formats released_members=deprecated_members
    runs=reused_run_warnings searches=old_adaptive_searches studies=resume_old_studies sweeps=resume_old_sweeps
raysim.tuning.regimes.grid_search raysim.tuning.legacy.regimes_grid_search
raysim.tuning.population          raysim.tuning.vectorised
    agreement=compare_with_single_runs divisible=splittable_stacks limits=eligibility merging=merge_hyperparameters
    own_rules=vectorise_user_rules population=run_together stack_runs=run_stack_with_fallback
raysim.tuning.tune                raysim.tuning.ray_tune
    callbacks=result_callbacks given_objects=inspect_user_tune_objects given_search=run_user_searcher
    judging=reported_metric proposals=deduplicating_searcher recovery=lost_node_recovery search=optuna_search
    stage_searcher=batch_searcher supervision=monitor_tune_loop trial_room=trial_resources trial_work=trial_base
raysim.tuning.search              raysim.tuning.search
    adaptive=bayesian_optimisation axes=space_to_axis coordinates=configuration_vectors declared=default_ranges
    local_steps=neighbouring_configurations model=surrogate_model refinement=probing stages=staged_search
raysim.tuning.variants            raysim.tuning.variants
    definitions=build_variant_sweeps figure=best_by_trials_figure for_study=study_tuning_phase
    special_cases=special_case_variants tuned_fields=fixed_and_tuned_fields tuning_luck=variant_headroom
raysim.tuning.regimes             raysim.tuning.regimes
    axis=scaling_axis experiments=experiment_at_value files=write_result_files fits=critical_size_fits
    law_texts=scaling_law_texts laws=scaling_laws noise=noise_scale prediction=predict_from_scaling_laws
    setting_laws=hyperparameter_scaling_laws stages=concurrent_trials stepsize=learning_rate_search
    theory=theoretical_critical_batch trials=trial_measurements value_search=tune_at_each_value
    variant_search=measure_variant_along_axis watch=progress
raysim.tuning.papers              raysim.tuning.papers
    better_tuning=tuning_uncertainty paper_files=read_paper_files size=experiment_scale study_file=experiment_yaml
raysim.tuning.results             raysim.tuning.results
    best=best_configuration comparable=incomparable_metrics optuna_study=as_optuna_study ranking=ranking_criterion
    verdict=caveats
"""
"""An old and a new prefix, and ``old=new`` for the files below it that were renamed. The longest prefix counts."""

_SPLIT_OR_MERGED = """
raysim.cli.pictures               raysim._tools.cli.plot raysim._tools.cli.compare
raysim.cli.predict                raysim._tools.cli.plan
raysim.config                     raysim._experiment.config load=raysim._experiment.config.load
raysim._jobs.study.study          raysim.tuning.studies.study
raysim._jobs.study.plan           raysim.tuning.studies.plan
raysim._jobs.study.planning       raysim.tuning.studies.planning
raysim._jobs.study.running        raysim.tuning.studies.running
raysim._jobs.study.results        raysim.tuning.studies.results
raysim._jobs.study.set_variant_aside raysim.tuning.studies.set_variant_aside
raysim._jobs.study.study_report   raysim.tuning.studies.study_report
raysim.core.flower_names          raysim._core.common.other_libraries_names raysim._core.common.name_hints
raysim.config.callable_parts      raysim._core.callable_components _again=_again
raysim.user_code.callable_parts   raysim._core.callable_components _again=_again
raysim.config.data_files          raysim._core.files.path_fields
raysim.config.dotted_paths        raysim._experiment.config.list_fields raysim._experiment.config.dotted_paths
    in_short=_short require_shallow=_require_shallow
raysim.config.file_paths          raysim._core.files.path_fields found=matching_paths
raysim.config.file_systems        raysim._core.files.fsspec_storage
raysim.config.fingerprint         raysim._core.user_code.yaml_code_header raysim._core.user_code.fingerprint
raysim.config.folder_names        raysim._core.files.check_folder_names
raysim.config.import_paths        raysim._core.user_code.import_paths
raysim.config.object_parts        raysim._core.user_code.fingerprint parts=_parts PLAIN=_PLAIN
raysim.config.yaml_reader         raysim._experiment.config.yaml_text read_value=read_line
raysim.config.yaml_scalars        raysim._experiment.config.yaml_text with_floats=_with_floats
raysim.config.yaml_writer         raysim._experiment.config.yaml_text
raysim.core.batches               raysim._clients.batches raysim._clients.neural_network.stacked_minibatch
raysim.core.chain                 raysim._clients.neural_network.linear_chain_training
raysim.core.channel               raysim._exchange.channel.transform_pipeline
    raysim._exchange.channel.transform_server_context Desk=ServerContext
raysim.core.clients               raysim._exchange.channel.clients_api
raysim.core.code                  raysim._exchange.channel.message_bit_packing
raysim.core.cohort                raysim._clients.broadcast_table raysim._clients.cohort
raysim.core.cohorts               raysim._clients.client_blocks Plan=RoundPlan
raysim.core.columns               raysim._core.optimizer_interface raysim._clients.training.row_arithmetic
raysim.core.compiled              raysim._clients.backends.torch_compiled
raysim.core.execution             raysim._clients.backend_choice
raysim.core.fleet                 raysim._exchange.channel.requests_and_replies
raysim.core.host                  raysim._exchange.channel.requests_and_replies raysim._clients.broadcast_table
    raysim._clients.worker
raysim.core.layout                raysim._clients.hardware.memory_alignment
raysim.core.local_training        raysim._clients.training.training_inputs_and_result Training=LocalTraining
raysim.core.mixing                raysim._clients.rows.gossip_mixing
raysim.core.population            raysim._clients.training.per_trial_hyperparameters
raysim.core.reduction             raysim._exchange.channel.requests_and_replies
raysim.core.rows                  raysim._clients.rows.client_state_store
raysim.core.sending               raysim._exchange.channel.round_ledger raysim._exchange.channel.requests_and_replies
    raysim._exchange.channel.at_server.uplink raysim._exchange.channel.sender_state
raysim.core.state                 raysim._clients.client_state State=ClientState
raysim.core.task                  raysim._clients.neural_network.keyed_random_functions
raysim.core.terms                 raysim._clients.regularisers
raysim.core.training              raysim._clients.backends.backend raysim._clients.backends
    raysim._clients.backends.local_step
raysim.core.transforms            raysim._exchange.channel.transform_base_classes
raysim.core.vision                raysim._core.torchvision_import
raysim.data.apportion             raysim.data.partitions.helpers
raysim.data.files                 raysim._core.files.path_fields
raysim.doctor.process             raysim._tools.doctor.diagnosis Silent=NoAnswer
raysim.engine.exchange            raysim._exchange.channel.requests_and_replies raysim._clients.broadcast_table
    summed_by=raysim.old_names.summed_by
raysim.engine.summation           raysim._exchange.channel.requests_and_replies
raysim.engine.totals              raysim._exchange.channel.requests_and_replies total_update=raysim.old_names.total
    total_gradient=raysim.old_names.total
raysim.engine.workspace           raysim._clients.worker Workspace=Host
raysim.field_paths                raysim._experiment.config.list_fields raysim._experiment.config.reading
raysim.models.own_network         raysim.models.custom
raysim.network.channels_last      raysim._clients.neural_network.layers.fast_cpu_layers ChannelsLast=CpuLayers
raysim.network.structure          raysim._clients.neural_network.copy_network
raysim.plan                       raysim._tools.planning
raysim.plan.calibration           raysim._tools.planning.measure_rounds raysim._tools.planning.predicting
raysim.plan.calls                 raysim._tools.planning.measure_rounds raysim._tools.planning.predicting
raysim.plan.case                  raysim._tools.planning.measure_rounds raysim._tools.planning.predicting
raysim.plan.check                 raysim._tools.planning.check_predictions
raysim.plan.facts                 raysim._tools.planning.measure_rounds raysim._tools.planning.predicting
raysim.plan.layout                raysim._tools.planning.measure_rounds raysim._tools.planning.predicting
raysim.plan.machines              raysim._tools.planning.machine_specs
raysim.plan.model                 raysim._tools.planning.measure_rounds raysim._tools.planning.predicting
raysim.plan.planning              raysim._tools.planning.measure_rounds raysim._tools.planning.predicting
raysim.plan.recorder              raysim._tools.planning.measure_rounds raysim._tools.planning.predicting
raysim.plan.table                 raysim._tools.planning.gpu_scaling_table
raysim.predict                    raysim._tools.planning
raysim.predict.actor_costs        raysim._tools.planning.measure_rounds raysim._tools.planning.predicting
raysim.predict.assignment         raysim._tools.planning.measure_rounds raysim._tools.planning.predicting
raysim.predict.bottlenecks        raysim._tools.planning.measure_rounds raysim._tools.planning.predicting
raysim.predict.calibration        raysim._tools.planning.measure_rounds raysim._tools.planning.predicting
raysim.predict.case               raysim._tools.planning.measure_rounds raysim._tools.planning.predicting
raysim.predict.check              raysim._tools.planning.check_predictions
raysim.predict.cost_model         raysim._tools.planning.measure_rounds raysim._tools.planning.predicting
    CUDA_BYTES=CUDA_CONTEXT
raysim.predict.dry_run            raysim._tools.planning.paper_dry_run
raysim.predict.h200               raysim._tools.planning.h200_time_model
raysim.predict.machines           raysim._tools.planning.machine_specs
raysim.predict.measurements       raysim._tools.planning.measure_rounds raysim._tools.planning.predicting
raysim.predict.prediction         raysim._tools.planning.measure_rounds raysim._tools.planning.predicting
raysim.predict.recorder           raysim._tools.planning.measure_rounds raysim._tools.planning.predicting
raysim.predict.shortened          raysim._tools.planning.shortened_runs
raysim.predict.table              raysim._tools.planning.gpu_scaling_table
raysim.predict.unlimited          raysim._tools.planning.remove_budgets
raysim.report.grid                raysim._jobs.study.curves_and_heat_maps figure=heat_maps
raysim.report.study               raysim._report.run_tables raysim._jobs.study.curves_and_heat_maps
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
raysim.runtime.folder.client_models raysim._experiment.storage.read_client_model
raysim.runtime.folder.clients_file raysim._experiment.storage.read_run_folder read=read_clients
raysim.runtime.folder.data_notes  raysim._experiment.storage.read_run_folder read=read_data_notes
raysim.runtime.folder.digests     raysim._experiment.storage.provenance
    of_file=raysim._experiment.storage.manifest.file_digest
raysim.runtime.folder.experiment_file raysim._experiment.storage.provenance written=experiment_text
    headed=with_versions prints=comparable_yaml read=parse_experiment
    changed=raysim._experiment.storage.result_matching.changed_fields Another=raysim._core.plugin.ConfigError
raysim.runtime.folder.foreign_files raysim._experiment.storage.folder_lock harmless=is_system_file refused=not_empty
    remove=remove_run
raysim.runtime.folder.json_records raysim._experiment.storage.manifest parsed=parse_json status=parse_status
raysim.runtime.folder.layer_names raysim._experiment.storage.read_run_folder read=read_layer_names
raysim.runtime.folder.logger_ids  raysim._coordinator.listeners.logger_listener
raysim.runtime.folder.manifest    raysim._experiment.storage.manifest
raysim.runtime.folder.metrics_file raysim._experiment.storage.manifest Digest=MetricsDigest read=parse_metrics
raysim.runtime.folder.new_folder  raysim._coordinator.run_folder.writer
raysim.runtime.folder.origin      raysim._experiment.storage.provenance
raysim.runtime.folder.owner       raysim._experiment.storage.folder_lock
raysim.runtime.folder.owner_process raysim._experiment.storage.folder_lock
raysim.runtime.folder.read_files  raysim._experiment.storage.read_run_folder begun=read_status_or_start
raysim.runtime.folder.reading     raysim._experiment.storage.read_run_folder
raysim.runtime.folder.recovery    raysim._coordinator.run_folder.resume_checks
raysim.runtime.folder.resume_checks raysim._coordinator.run_folder.resume_checks
raysim.runtime.folder.row_files   raysim._experiment.storage.checkpoint
raysim.runtime.folder.run_record  raysim._coordinator.run_folder.writer
raysim.runtime.folder.storage     raysim._experiment.storage.file_io
raysim.runtime.folder.upload      raysim._experiment.storage.file_io
raysim.runtime.mailbox            raysim._actors.transport
raysim.runtime.mirror             raysim._experiment.storage.file_io
raysim.runtime.node_facts         raysim._actors.cluster.node_report_script
raysim.runtime.placing            raysim._actors.cluster.placement_groups
raysim.runtime.post               raysim._actors.transport
raysim.runtime.ray_fleet          raysim._actors.ray_worker_group
raysim.runtime.rule_round         raysim._coordinator.coordinator
raysim.runtime.storage            raysim._core.files.fsspec_storage raysim._experiment.storage.file_io
raysim.runtime.survey             raysim._actors.cluster.node_survey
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
raysim.tuning.listening           raysim.tuning.ray_tune.result_callbacks
raysim.tuning.live                raysim.tuning.results.progress
raysim.tuning.logged_trials       raysim.tuning.results.progress
raysim.tuning.parallel_coordinates raysim.tuning.results.figures figure=parallel_coordinates
raysim.tuning.paths               raysim._experiment.config.list_fields raysim._experiment.config.reading
    raysim._experiment.config.diff_experiments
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


def parse_rows(table: str) -> list[list[str]]:
    """Return the words of each row. Indented lines continue a row."""
    return [row.split() for row in re.split(r"\n(?! )", table.strip())]


_NEW_PREFIXES = {old: new for old, new, *_ in parse_rows(_MOVED_AFTER_FORMAT_8)}
for _old, _new, *_files in parse_rows(_MOVED_AFTER_FORMAT_8):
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


SPLIT_MODULES = {old: words for old, *words in parse_rows(_SPLIT_OR_MERGED)}
SPLIT_MODULES |= {old: [current_name(new)] for new, old in _RENAMED.items()}


@functools.cache
def name_in_digests(module: str) -> str:
    """Return the name that a module had in format 5. Stored digests of the user's code have that name."""
    module = _replace_prefix(module, _OLD_PREFIXES)
    *package, folder, name = ["", *module.split(".")]
    above = ".".join(package[1:])
    return _RENAMED.get(module, f"{above}.{name}" if folder in SUBFOLDERS.get(above, ()) else module)
