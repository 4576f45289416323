# shellcheck shell=bash
# The functions of transcript.txt.
set -o pipefail

# The program, in its namespace.
k() { "$PROGRAM" -n "$NS" "$@"; }

# field OBJECT PATH prints fields of an object, and a line break.
field() { k get "$1" -o "jsonpath=$2{'\n'}"; }

# Hides the random ends of the names that `debug` makes.
unrandom() { sed -E 's/(debugger(-n1)?)-[a-z0-9]{5}\b/\1-X/g'; }

# Waits for a roll-out, whose lines of progress differ from run to run.
rolled_out() { k rollout status "$@" | tail -1; }

# editor COMMAND... makes an editor that runs the next of the commands each time, with the file as $1.
editor() {
  printf '%s\n' "$@" >turns
  # shellcheck disable=SC2016
  echo 'turn=$(head -1 turns); sed -i 1d turns; eval "$turn"' >editor
  export EDITOR='sh editor'
}

# forwarding ARGUMENT... starts port-forward for the rest of the line, with its output in `forwarded`.
forwarding() {
  : >forwarded
  "$PROGRAM" -n "$NS" port-forward "$@" >forwarded 2>&1 &
  forwarder=$!
  trap 'kill "$forwarder" 2>/dev/null; wait' EXIT
  until grep -q Forwarding forwarded || ! kill -0 "$forwarder"; do sleep 0.05; done
}

# attach_too_late POD runs a pod with --attach, and prints the first warning or error, then
# a line that the container writes afterwards.
# A full pipe holds the command just before it attaches. Meanwhile the shim's socket is hidden, as
# when the container has exited and the kubelet does not know yet.
attach_too_late() {
  local socket pipe_bytes=$((16 * $(getconf PAGESIZE)))
  {
    head -c "$pipe_bytes" /dev/zero
    k run "$1" --attach --image testbox:v1 -- sleep 3600 2>&1 || true
  } | {
    k wait "pod/$1" --for create && k wait "pod/$1" --for condition=Ready
    socket=$(find "$DATA" -path "*$(field "pod/$1" '{.metadata.uid}')*" -name shim.sock)
    mv "$socket" "$socket.hidden"
    grep --text --max-count 1 -E '^(warning|error):'
    mv "$socket.hidden" "$socket"
    k exec "$1" -- testbox write /proc/1/fd/1 $'written later\n'
    grep --text --max-count 1 'written later'
    k delete pod "$1"
  }
}

# offers LINE prints what bash offers at the end of the program's arguments.
offers() {
  eval "$("$PROGRAM" completion bash)"
  COMP_LINE="orchestrator -n $NS $1"
  COMP_POINT=${#COMP_LINE}
  _orchestrator_with_names "$PROGRAM" "${1##*[ =]}"
  echo "<${COMPREPLY[*]}>"
}

# The program without root. That user may have no way into the program's folder.
as_nobody() { setpriv --reuid 65534 --regid 65534 --clear-groups /proc/self/fd/3 "$@" 3<"$PROGRAM"; }
