# shellcheck shell=bash
# The commands of docs/guides/kubernetes.md are run as they stand there.

commands() {
    sed -n 's/^    //p' "$REPOSITORY/docs/guides/kubernetes.md" | sed 's/  *# .*//'
}

# command_of WORDS: the only command with these words in it.
command_of() {
    local found
    found=$(commands | grep --fixed-strings -- "$1" | sort --unique) || { echo "docs/guides/kubernetes.md has no command with: $1" >&2; return 1; }
    [ "$(wc -l <<< "$found")" = 1 ] || { echo "docs/guides/kubernetes.md has several commands with: $1" >&2; return 1; }
    echo "$found" >> "$STATE/documented"
    echo "$found"
}

# documented WORDS: runs it.
documented() {
    local line
    line=$(command_of "$1")
    eval "$line"
}

# Fails when a command was not run.
all_documented() {
    local left
    left=$(commands | grep --invert-match --line-regexp --fixed-strings --file="$STATE/documented") || return 0
    echo "of docs/guides/kubernetes.md these commands were not run:" >&2
    echo "$left" >&2
    return 1
}
