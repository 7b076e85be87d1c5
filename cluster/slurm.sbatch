#!/usr/bin/env bash
# sbatch cluster/slurm.sbatch run FILE.yaml placement.actors=8
# sbatch --nodes=4 cluster/slurm.sbatch sweep SWEEP.yaml
#
# Runs `raysim run`, `sweep`, `compare` or `regimes` under Slurm. Shortly before the time limit it writes a checkpoint
# and requeues itself, until the work is done. Submit it with raysim's environment activated, in a folder that all nodes
# share. Options of sbatch overrule the lines below; add --partition, --account or --gpus-per-node as your site requires.
# Cost: the hours of all its attempts, of which there are at most RAYSIM_REQUEUES + 1.
# Shut down: scancel JOB   (it is not requeued; the same sbatch command continues it)
#SBATCH --job-name=raysim
#SBATCH --ntasks-per-node=1
#SBATCH --cpus-per-task=8
#SBATCH --mem=16G
#SBATCH --time=04:00:00
#SBATCH --signal=B:USR1@300
#SBATCH --requeue
#SBATCH --open-mode=append
set -u
command=(raysim "$@")
case ${1:-} in
  run | sweep) command+=(--continue) ;;
  compare | regimes) ;; # these always continue
  *) echo "slurm.sbatch: give run, sweep, compare or regimes, and its arguments" >&2; exit 2 ;;
esac

if [ "$SLURM_JOB_NUM_NODES" -gt 1 ]; then
  srun --cpus-per-task="$SLURM_CPUS_PER_TASK" raysim slurm "${command[@]}" placement.address=auto &
else
  "${command[@]}" &
fi
child=$!

warned= ended=
trap 'warned=1; echo "slurm.sbatch: the time limit is near"; kill -USR1 $child' USR1
trap 'ended=1' TERM # which raysim gets too; Slurm would kill it as soon as this script ends
while :; do # a signal ends `wait` early
  wait $child
  code=$?
  kill -0 $child 2>/dev/null || break
done

# 130: stopped with a checkpoint. 138: the warning came while raysim started.
if [ -n "$warned" ] && [ -z "$ended" ] && { [ $code = 130 ] || [ $code = 138 ]; }; then
  if [ "${SLURM_RESTART_COUNT:-0}" -lt "${RAYSIM_REQUEUES:=20}" ]; then
    scontrol requeue "$SLURM_JOB_ID"
  else
    echo "slurm.sbatch: not done after $RAYSIM_REQUEUES requeues. Submit it again to continue." >&2
  fi
fi
exit $code
