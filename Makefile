# The two commands of a new user are `make demo` and `make test`; the others are for developers.
# Programs that need root (containers, network namespaces) are run through sudo when you are not root.

SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help
# Both tiers of tests fill the machine, so `make -j` must not run them together.
.NOTPARALLEL:

CARGO ?= cargo
SEEDS ?= 2000
ROOT := scripts/as-root.sh
# PROGRAM=path names a program that is built already.
BUILD_RELEASE := $(if $(PROGRAM),,$(CARGO) build --locked --release -p holdfast --bin holdfast)

.PHONY: help setup build laptop demo up check test test-system test-kvm test-long verify fix package package-test bench docs pictures upgrade-test sim fuzz contract
.PHONY: machine-test release setup-release release-programs release-sbom release-manual release-sign

help: ## what there is
	@grep -hE '^[a-z0-9-]+:.*##' $(MAKEFILE_LIST) | sed -E 's/^([a-z0-9-]+):.*## (.*)/  make \1\t\2/' | expand -t 21

setup: ## install what both tiers of tests need and is missing, check the Rust toolchain
	@scripts/setup.sh

build: ## the program and the demo, in target/debug
	scripts/cargo.sh build --workspace --bin holdfast --bin demo-run --bin demo-app

# In a directory of its own, because it has the name of the whole program.
laptop: ## the command line without the roles, also for macOS: target/laptop/debug/holdfast
	$(CARGO) build --locked -p holdfast --no-default-features --target-dir target/laptop

demo: ## deploy an app on this machine, and break five things; FULL=1: break everything; HOSTS=3: on three hosts; APP=stack: Django with PostgreSQL; RUNTIME=microvm: in microVMs; LOG=postgres: with the log on PostgreSQL; figures in target/demo/summary.json
	@scripts/demo.sh $(if $(filter-out 0,$(FULL)),--full) $(if $(HOSTS),--hosts=$(HOSTS)) $(if $(APP),--app=$(APP)) $(if $(RUNTIME),--runtime=$(RUNTIME)) $(if $(LOG),--log=$(LOG))

up: ## run Holdfast on this machine with examples/hello, and print its address and a login; Ctrl-C removes everything
	@scripts/demo.sh --up

check: ## before each commit: `make test` without root and packages, for the changed crates (ONLY=text: the tests with it in their name)
	scripts/test.sh --setup no-root $(ONLY)

test: ## format, lints, the tests that start no process, a share of the simulator, and twenty tests with real processes (ONLY=text)
	scripts/test.sh --setup quick $(ONLY)

test-system: ## one test for each feature and failure: browsers, runbooks, PostgreSQL, microVMs, real apps, several hosts; builds the benchmarks (ONLY=text)
	scripts/test.sh --setup system $(ONLY)

test-kvm: setup ## the tests of microVMs with KVM; `make test-system` emulates them
	@[ -e /dev/kvm ] || { echo "test-kvm: this machine has no /dev/kvm; make test-system ONLY=microvm emulates" >&2; exit 1; }
	HOLDFAST_TEST_KVM=1 scripts/test.sh system microvm

test-long: setup ## the long runs of docs/design/long-runs.md: hours (AREA=name: one area; ONLY=text: the rows that contain it)
	@scripts/setup.sh long
	scripts/test-long.sh '$(AREA)' '$(ONLY)'

verify: test test-system laptop ## both tiers of tests, `make laptop`, licences and advisories of dependencies, and the documentation
	scripts/deny.sh
	RUSTDOCFLAGS="-D warnings -A rustdoc::private_intra_doc_links" $(CARGO) doc --workspace --no-deps --document-private-items --quiet

package: ## the Debian packages holdfast, holdfast-builder and holdfast-microvm, in target/debian (VERSION=n: as that version; PACKAGES="holdfast builder": only these)
	@scripts/setup.sh package
	scripts/package.sh $(VERSION)

package-test: setup ## install, upgrade, restart and remove those packages under systemd
	@scripts/setup.sh long
	$(BUILD_RELEASE)
	$(ROOT) scripts/package-test.sh

machine-test: setup ## setup, neighbours, upgrades and removal in virtual machines (SUITE=bookworm or trixie; STEPS="…": only these)
	$(BUILD_RELEASE)
	scripts/machines/image.sh $(or $(SUITE),bookworm) full
	$(if $(filter release_upgrade earlier_cluster,$(STEPS)),scripts/machines/earlier_release.sh)
	$(ROOT) scripts/isolate.sh scripts/machines/test.sh $(or $(SUITE),bookworm)-full $(STEPS)

release: setup-release release-programs release-sbom release-manual release-sign ## a signed release in target/releases (RELEASE_URL=address SIGNING_KEY=file)

setup-release:
	@scripts/setup.sh package

release-manual: docs
release-programs release-sbom release-manual release-sign:
	scripts/release.sh $(@:release-%=%)

fix: ## format, and apply what the lints can repair
	$(CARGO) clippy --workspace --all-targets --fix --allow-dirty --allow-staged
	$(CARGO) fmt --all

bench: setup ## measure the program of `make package`, or HOLDFAST_PROGRAM=path; writes target/bench/*.json and prints a table
	@scripts/setup.sh long
	scripts/bench.sh

docs: ## the manual as a book with search: open target/book/index.html
	@scripts/setup.sh docs
	PATH=target/tools/bin:$$PATH mdbook build

pictures: setup ## make the pictures of docs/images; PICTURES_DIR=path: also every page, wide and narrow, light and dark, with 0, 3 and 300 apps (ONLY=text)
	@scripts/setup.sh pictures
	UPDATE_IMAGES=1 scripts/test.sh long --run-ignored all -E 'package(holdfast) & test(/^browser::(config|deletions|git|oidc_login|pictures|promotion)::/)' $(ONLY)

upgrade-test: setup build ## upgrade running clusters from the program of commit BASE=revision, while clients write
	$(ROOT) scripts/upgrade-test.sh $(BASE)

sim: ## SEEDS=n rounds of each kind in the simulator (FROM=n: from that seed; KIND=disk, cluster, hosts or pairs; ONLY=n,n: these troubles of one)
	SEEDS=$(SEEDS) $(CARGO) run --quiet --profile sim -p holdfast-sim --bin holdfast-sim

fuzz: ## SECONDS=n of each fuzz target (manifest, HTTP heads and bodies, ClientHello, certificates, log reader, events, guest channel, WAL)
	scripts/fuzz.sh $(or $(SECONDS),60)

contract: setup build ## hold a server against docs/openapi.json with schemathesis (SEED=n: the cases of that run)
	scripts/contract.sh
