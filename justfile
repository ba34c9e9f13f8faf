# The commands people type. `just` lists them; each is one line that can be typed without `just`, too.

_default:
    @just --list --unsorted

# Three replicas on this host, 10 s of load
bench *flags:
    cargo run --release --locked -- bench {{flags}}

# The unit tests of one crate: just test log snapshot
test crate name="":
    cargo test --locked -p loggos-{{crate}} {{name}}

# Tests with real processes: crashes, power_cuts, commands …
test-real name:
    cargo test --locked --test it {{name}}

# Format, then lint
lint:
    cargo fmt --all
    cargo clippy --all-targets --locked -- -D warnings

# Simulated clusters with every fault, from fresh seeds
sim runs="200":
    cargo run --profile hunt --locked -- sim --runs {{runs}}

# One seed again
seed number *flags:
    cargo run --profile hunt --locked -- sim --seed {{number}} {{flags}}

# Known bugs, each of which must be caught
mutants budget="400":
    tools/hunt-mutants --budget {{budget}}

# Those that are left to tests, and three drawn by the commit, as CI does
mutants-sample:
    tools/hunt-mutants --tests

# Words, sizes, links, who may import whom: the rules that no compiler knows
house *flags:
    tools/check-house {{flags}}

# Flags in the documents; the documentation of the crates
docs:
    cargo test --locked -p loggos --lib reference
    cargo doc --no-deps --locked

# Licences, sources and advisories of the dependencies (cargo install cargo-deny)
deny:
    cargo deny check

# The gate; or `full`, or single parts of it
ci *parts:
    .ci/run {{parts}}
