# Sourced by the scripts in this folder, from the root of the tree.

# The commits of the earlier releases, from the oldest to the newest.
mapfile -t releases <verify/compat/releases.txt
newest=${releases[-1]}
# The folder with the finished binary of each release. It lies outside the clone, because a release never changes.
built=$(realpath -m "${SERIATIM_CI_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/seriatim-ci}/releases")

extract() { # extract COMMIT DIRECTORY [PATHS...]
    if ! git cat-file -e "$1" 2>/dev/null; then
        echo "commit $1 is missing: this needs a clone with its history (git fetch --unshallow)" >&2
        exit 1
    fi
    mkdir -p "$2"
    git archive "$1" "${@:3}" | tar -x -C "$2"
}

# Runs Python with the release's client as the module `seriatim`. `processes.py` reads the two variables.
python_of() { # python_of COMMIT ARGUMENTS...
    local client=target/compat/clients/$1
    COMPAT_RELEASE=$1 COMPAT_OLD_BIN=$built/$1/seriatim PYTHONPATH=verify/compat:verify/kit:$client/clients/python \
        python3 -B "${@:2}"
}

extract_client() { # extract_client COMMIT
    extract "$1" "target/compat/clients/$1" clients/python/seriatim
}
