# The two commands of a new user are `make demo` and `make test`; the others are for developers.
# Programs that need root (containers, network namespaces) are run through sudo when you are not root.

SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help

CARGO ?= cargo
SEEDS ?= 2000
HOST := $(shell rustc -vV 2>/dev/null | sed -n 's/^host: //p')
ROOT := $(if $(filter 0,$(shell id -u)),,sudo -E)
# Test executables run as root without building as root.
ifneq ($(ROOT),)
export CARGO_TARGET_$(shell echo '$(HOST)' | tr a-z- A-Z_)_RUNNER := $(ROOT)
endif
NEXTEST := $(shell command -v cargo-nextest >/dev/null 2>&1 && echo yes)
# Without nextest the plain runner is used: two threads, because container tests share the machine.
TESTS = RUSTC_WRAPPER="$(CURDIR)/scripts/rustc-for-tests.sh" $(if $(NEXTEST),$(CARGO) nextest run,RUST_TEST_THREADS=2 $(CARGO) test)
APP := target/static/$(HOST)/debug/demo-app

.PHONY: help setup app build package release package-test demo test verify fix bench upgrade-test sim fuzz contract e2e

help: ## what there is
	@grep -hE '^[a-z0-9-]+:.*##' $(MAKEFILE_LIST) | sed -E 's/^([a-z0-9-]+):.*## (.*)/  make \1\t\2/' | expand -t 21

setup: ## install the Debian packages that are missing, check the Rust toolchain
	@scripts/setup.sh

# Linked statically, so that the demo's image needs nothing but this file. Its own target directory,
# because other flags would otherwise rebuild everything back and forth; an explicit target, because
# build scripts and procedural macros cannot be linked that way.
app:
	RUSTFLAGS="-C target-feature=+crt-static" $(CARGO) build --quiet -p holdfast-demo --bin demo-app \
		--target $(HOST) --target-dir target/static

build: app
	$(CARGO) build --workspace

package: ## the Debian package, in target/debian (VERSION=n: as that version)
	scripts/package.sh $(VERSION)

release: setup ## that package with profile-guided optimisation: faster, and over twice as long to build
	program=$$(scripts/pgo.sh); PROGRAM=$$program scripts/package.sh $(VERSION)

package-test: setup ## install, upgrade, restart and remove that package under systemd
	$(ROOT) scripts/package-test.sh

demo: setup build ## deploy, break and repair everything on this machine; HOSTS=3: on three hosts; figures in target/demo/summary.json
	$(ROOT) target/debug/demo-run $(if $(HOSTS),--hosts=$(HOSTS))

test: setup build ## every test, on real processes, containers and network namespaces
	$(TESTS) --workspace

verify: setup build ## read-only: format, lints, dependencies, documentation, tests
	$(CARGO) fmt --all --check
	$(CARGO) clippy --workspace --all-targets -- -D warnings
	scripts/deny.sh
	RUSTDOCFLAGS="-D warnings -A rustdoc::private_intra_doc_links" $(CARGO) doc --workspace --no-deps --document-private-items --quiet
	$(TESTS) --workspace

fix: ## format, and apply what the lints can repair
	$(CARGO) clippy --workspace --all-targets --fix --allow-dirty --allow-staged
	$(CARGO) fmt --all

bench: setup app ## measure, with a program built as for `make release` or HOLDFAST_PROGRAM=path; writes target/bench/*.json and prints a table
	scripts/bench.sh

upgrade-test: setup build ## upgrade running clusters from the program of commit BASE=revision, while clients write
	$(ROOT) scripts/upgrade-test.sh $(BASE)

sim: ## SEEDS=n rounds of each kind in the simulator (FROM=n: from that seed; KIND=disk, cluster or hosts; ONLY=n,n: these troubles of one)
	SEEDS=$(SEEDS) $(CARGO) run --quiet -p holdfast-sim

fuzz: ## SECONDS=n of each fuzz target (manifest, HTTP heads and bodies, ClientHello, certificates, log reader, events)
	scripts/fuzz.sh $(or $(SECONDS),60)

contract: setup build ## hold a server against docs/openapi.json with schemathesis (SEED=n: the cases of that run)
	scripts/contract.sh

e2e: setup build ## only the tests that kill real processes
	$(if $(NEXTEST),$(CARGO) nextest run --workspace -E 'package(holdfast) & test(/(^|::)fm_/)',RUST_TEST_THREADS=1 $(CARGO) test -p holdfast --test failure_model --test cluster --test hosts --test operators)
