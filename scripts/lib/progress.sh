# One progress line for a script's steps: sourced, never run.
#
# On a terminal the line is rewritten in place. Elsewhere each step prints one plain line. The
# output of a step's command appears only if the command fails, or if `verbose` is 1. Call
# `end_progress` on exit.
# shellcheck shell=bash

verbose=0
step_name=''
step_output=''
ticker=''

is_in_place() {
    ((!verbose)) && [[ -t 1 && "${TERM:-dumb}" != dumb ]]
}

step() {
    step_name="$1"
    is_in_place || echo "== $1"
}

clear_progress() {
    ! is_in_place || printf '\r\033[K'
}

# Shows the step, its time and the last line of its output, until the script ends.
tick() {
    local start="$SECONDS" columns last line
    read -r _ columns < <(stty size 2>/dev/null </dev/tty) || true
    ((${columns:-0} > 0)) || columns=80
    while kill -0 "$$" 2>/dev/null; do
        last="$(tail -n 1 "$step_output" | tr -s ' ')"
        line="$step_name ($((SECONDS - start)) s)  ${last# }"
        printf '\r\033[K%s' "${line:0:columns-1}"
        sleep 0.2
    done
}

stop_ticker() {
    [[ -n "$ticker" ]] || return 0
    kill "$ticker" 2>/dev/null || true
    wait "$ticker" 2>/dev/null || true
    ticker=''
}

# Runs a command of the current step.
quietly() {
    local status=0
    if ((verbose)); then
        "$@"
        return
    fi
    [[ -n "$step_output" ]] || step_output="$(mktemp)"
    : >"$step_output"
    if is_in_place; then
        tick &
        ticker=$!
    fi
    # The subshell keeps the redirection away from the script's traps.
    ("$@") >"$step_output" 2>&1 || status=$?
    stop_ticker
    if ((status > 0)); then
        clear_progress
        cat "$step_output" >&2
    fi
    return "$status"
}

end_progress() {
    stop_ticker
    clear_progress || true
    [[ -z "$step_output" ]] || rm -f "$step_output"
}
