# Sourced by the scripts in this folder, from the root of the tree.

# The commits of the earlier releases, from the oldest to the newest.
mapfile -t releases <verify/upgrades/releases.txt
# Of the other releases, only the stored data has to open.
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

# Most of a build is third-party crates, which this tree has compiled already. Cargo uses a copied crate only if its settings are
# the same, so the release gets those of this tree's profile `dev`.
prepare_build() { # prepare_build COMMIT DIRECTORY
    extract "$1" "$2"
    .ci/copy-dependencies target/debug "$2/target/debug"
    # The release's own crates stay unoptimised, because the tests need no speed.
    sed -i '/^\[profile\.dev\]/,$d' "$2/Cargo.toml"
    sed -n '/^seriatim-/d; /^\[profile\.dev\]/,$p' Cargo.toml >>"$2/Cargo.toml"
}

# Runs Python with the client of the release `client_release`, or else of this one, as the module `seriatim`. `processes.py` reads the
# two variables.
python_of() { # python_of COMMIT ARGUMENTS...
    local client=target/compat/clients/${client_release:-$1}
    COMPAT_RELEASE=$1 COMPAT_OLD_BIN=$built/$1/seriatim PYTHONPATH=verify/upgrades:verify/kit:$client/clients/python \
        python3 -B "${@:2}"
}

# The clients' tests take their examples from the pages, and the frames of the protocol from its specification.
extract_clients() { # extract_clients COMMIT
    local paths
    mapfile -t paths < <(git ls-tree --name-only "$1" README.md kv/README.md client/{README,SEQUENCER}.md clients docs examples package.json {,formats/}wire)
    extract "$1" "target/compat/clients/$1" "${paths[@]}"
}
