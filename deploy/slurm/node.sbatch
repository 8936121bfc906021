#!/bin/bash
# Lends a machine to a running cluster, for as long as it has work. For eight machines:
#
#   (umask 077; peerdisco token join --ttl 7d >~/peerdisco.join)
#   sbatch --array=1-8 node.sbatch ~/peerdisco.join
#
# Further arguments are options of the node. `peerdisco` must be on the PATH.

#SBATCH --job-name=peerdisco
#SBATCH --nodes=1
#SBATCH --exclusive
#SBATCH --mem=0
#SBATCH --time=04:00:00

set -euo pipefail
join_file=${1:?usage: sbatch node.sbatch JOIN_FILE [OPTION...]}
shift

# On a local disk: home directories are network file systems, which all nodes would share.
data=$(mktemp -d "${SLURM_TMPDIR:-${TMPDIR:-/tmp}}/peerdisco.XXXXXX")
trap 'rm -rf "$data"' EXIT
# Slurm signals the node as well; its data must stay until it has stopped.
trap : TERM

# The node leaves before Slurm ends it. Slurm before 23.02 does not say when: there, keep these
# hours equal to --time.
now=$(date +%s)
left=$((${SLURM_JOB_END_TIME:-now + 4 * 3600} - now))
# A fraction of a short time limit would not suffice to start and stop the node.
margin=$((left / 24 + 20))
lifetime=$((left > margin ? left - margin : 1))
peerdisco --ephemeral --exit-when-idle 10m --exit-after "${lifetime}s" \
    --data "$data" --join-file "$join_file" "$@"
