# shellcheck shell=bash
# Says which tests of tests/slow each phase of scripts/check runs. Source it.
#
# A test's module decides; tests/slow/main.rs explains the modules. Each function prints full names,
# one a line.

# list_slow_tests PROFILE: builds the tests, and asks them for their names. Call it first.
list_slow_tests() {
    local list=(cargo test --locked --profile "$1" --workspace --test slow -- --list)
    every_slow_test="$("${list[@]}" | sed -n 's/: test$//p' | sort)"
    ignored_slow_tests="$("${list[@]}" --ignored 2>/dev/null | sed -n 's/: test$//p' | sort)"
}

# in_modules 'A|B': keeps the names that have one of these modules in their path.
in_modules() {
    sed -nE "/(^|::)($1)::/p"
}

outside_modules() {
    sed -E "/(^|::)($1)::/d"
}

# slow_tests_of PHASE
slow_tests_of() {
    case "$1" in
        slow) comm -23 <(echo "$every_slow_test") <(echo "$ignored_slow_tests") ;;
        sample) sed '/^#/d; /^$/d' tests/slow/sample.txt | sort ;;
        trials) in_modules 'counted|lengthy' <<<"$every_slow_test" ;;
        soak | timed | generated_clients) in_modules "$1" <<<"$every_slow_test" ;;
        kafka_clients) in_modules other_clients <<<"$every_slow_test" ;;
        kafka_programs) in_modules programs <<<"$every_slow_test" ;;
        upgrades) in_modules released_program <<<"$every_slow_test" ;;
    esac
}

# Prints each test that no phase runs, and each line of the sample that names no test.
misplaced_slow_tests() {
    local phase
    for phase in slow trials soak timed kafka_clients kafka_programs generated_clients upgrades; do
        slow_tests_of "$phase"
    done | sort -u | comm -13 - <(echo "$every_slow_test") |
        sed 's/$/: no phase runs it; fix: move it into a module that tests\/slow\/main.rs names/'
    comm -23 <(slow_tests_of sample) <(slow_tests_of slow) |
        sed 's/$/: the phase slow has no such test; fix: correct tests\/slow\/sample.txt/'
}
