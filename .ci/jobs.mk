# The jobs of the three tiers: commit, release and soak. .github/CONTRIBUTING.md says how to run them.
#
# A rule is a job, and its recipe is one bash script. `job` runs it within `minutes`, and skips it if it has passed with
# the same script and `inputs`. Those are paths, patterns with `*`, and the names that uses.py derives from the source.
# The last that covers a file decides; `-` excludes. A job without inputs always runs.
#
# A tier lists its jobs in lanes, the longest first. `tier` runs the lanes in this order:
#   first       cheap lints, installations, builds and the quick tests
#   busy        tests that partly wait, two per core
#   compute     tests that use one core all the time, one per core
#   waiting     tests that mostly wait and have real deadlines, three per core; beside them, one at a time,
#   background  compilers, at the lowest priority
#   alone       tests that need the whole machine

SHELL = .ci/job
.SHELLFLAGS = $(before) $@ $(minutes) $(inputs)
.ONESHELL:
# Many jobs have the name of a folder.
MAKEFLAGS += --always-make

minutes = 20
inputs = $(code)

code = . -docs -README.md -ARCHITECTURE.md -CHANGELOG.md -.github -.ci .ci/clippy .ci/environment .ci/only .ci/tools
program = $(code) -tests tests/chatroom
# What any command may use. A new folder is in it until uses.py gives it to a part. Any manifest can change the
# features of a library that all crates share.
common = $(program) -crates -clients -grading -master -labs -killall.sh -tests/chatroom *Cargo.toml
tester = $(common) part:tester
grader = $(common) part:grader
services = $(common) part:services
everything = $(grader) part:services
rust = *.rs crates src *Cargo.toml Cargo.lock .cargo .clippy.toml rustfmt.toml .ci
# The root's tests in Rust, and the support and the data of those in Python.
rust-tests = tests -tests/python -tests/chatroom -tests/systems -tests/netns -tests/corpus
python-support = tests -tests/*.rs -tests/chatroom -tests/netns -tests/corpus tests/python tests/systems -tests/python/*/test_*.py

python = target/ci-python/bin/python
# A variable also reaches the Cargo that a test starts, which would otherwise compile every crate again.
# In this build, Cargo.toml decides which crates are incremental.
cargo = env -u CARGO_INCREMENTAL RUSTC_WORKSPACE_WRAPPER=$(CURDIR)/.ci/clippy cargo
cargo-test = $(cargo) test --locked --no-fail-fast
# The system tests' program has assertions, and the others are what users run.
ifeq ($(tier),commit)
ovid = $(CURDIR)/target/debug/ovid
build = build/program tools
else
ovid = $(CURDIR)/target/release/ovid
build = build/release tools
endif
with-ovid = export OVID_BIN=$(ovid)
grade = OVID_BIN=$(ovid) python3 grading/grading.py
labs = commit paxos raft chain bayou

# Installations and builds

tools: private inputs = .ci/tools
tools:
	.ci/tools

build/%: private inputs =
build/program build/tests quick: private minutes = 40
build/program:
	$(cargo) build --locked
build/tests:
	$(cargo-test) --no-run
	$(cargo-test) --no-run --test system
# Two steps, so that each stays within its limit.
build/release-libraries:
	timeout --foreground 18m cargo build --locked --release --lib || [ $$? = 124 ]
build/release: build/release-libraries
	cargo build --locked --release

# Each commit

cheap-lints = lint/format $(addprefix lint/,python shell javascript starters cycles)
lint/% documentation site: private inputs = .
lint/format lint/rust: private inputs = $(rust)
lint/python: private inputs = . -*.rs -*.md
lint/shell lint/javascript: private inputs = . -*.rs -*.md -*.py
lint/starters: private inputs = . -crates -src
lint/cycles: private inputs = crates/base crates/tester .ci
lint/features: private inputs = $(tester) crate:course crate:testbed crate:service .ci/lints
lint/dependencies: private inputs = *Cargo.toml Cargo.lock .cargo deny.toml .ci
lint/format:
	.ci/lints format
$(filter-out lint/format,$(cheap-lints)): lint/%: tools
	.ci/lints $*
lint/rust: build/tests
	.ci/lints rust
lint/features:
	$(idle) .ci/lints features
lint/dependencies: tools
	.ci/lints dependencies
documentation:
	RUSTDOCFLAGS="-D warnings" $(idle) cargo doc --locked --no-deps --quiet
site: tools
	.ci/site
# Linux shares the CPUs among sessions first, and only then among a session's processes.
idle = sh -c 'echo 19 2>/dev/null >/proc/self/autogroup; exec nice -n 19 "$$@"' idle

# The README's command.
quick: private inputs = .
quick: build/tests tools
	$(cargo-test)

# Its pieces, which replace it after the first run in a checkout. Together they must have all of its tests.
crates-of = $(addprefix quick/,$(notdir $(wildcard $(addsuffix /*,$(addprefix crates/,$1)))))
quick-crates = $(call crates-of,base services tester)
quick-files = $(filter test_%,$(file <tests/python.rs))
quick-python = $(addprefix quick/,$(quick-files))
quick-pieces = $(quick-crates) quick/commands quick/simulated quick/root quick/doc $(quick-python)
only = $(cargo-test) --tests --config 'target."cfg(all())".runner = ["$(CURDIR)/.ci/only", "$1"]'
$(quick-crates): private inputs = $(common) tests:$*
$(quick-crates): quick/%: build/tests tools
	$(call only,ovid-$*)
quick/commands: private inputs = $(everything) $(rust-tests) docs/reference.md
quick/commands: private filter = cli:: course:: command_line::
quick/simulated: private inputs = $(common) crate:maelstrom crate:kvs crate:labs
quick/simulated: private filter = simulated::
quick/root: private inputs = $(services) $(rust-tests)
quick/root: private filter = $(addprefix --skip=,cli:: course:: command_line:: simulated:: python::)
quick/commands quick/simulated quick/root: build/tests tools
	$(call only,ovid) -- $(filter)
quick/doc: private inputs = $(services)
quick/doc: build/tests
	$(cargo-test) --doc

tester-modules = maelstrom:: virtual_time::
grader-modules = trace:: server::overlay::a_script_of_the_lab
chat-modules = server::chat server::messenger
rust-modules = bench:: server::gossip server::herd server::disks $(chat-modules) $(tester-modules) $(grader-modules)
service-tests = $(addprefix system/,others chat gossip herd disks bench)
system-tests = $(service-tests) system/trace system/maelstrom
system/%: private inputs = $(common) $(rust-tests) $(uses)
system/trace: private filter = $(grader-modules)
system/trace: private uses = part:grader crate:testbed
system/maelstrom: private filter = $(tester-modules)
system/maelstrom: private uses = part:tester
system/disks: private filter = server::disks
system/disks: private uses = crate:kvs
system/bench: private filter = bench::
system/bench: private uses = crate:kvs crate:gossip
system/chat: private filter = $(chat-modules)
system/chat: private uses = crate:chat
system/gossip: private filter = server::gossip
system/gossip: private uses = crate:gossip
system/herd: private filter = server::herd
system/herd: private uses = crate:herd
system/others: private filter = $(addprefix --skip=,$(rust-modules))
system/others: private uses = part:services docs/build
$(system-tests): build/tests tools
	$(with-ovid)
	$(cargo-test) --test system -- --test-threads=3 $(filter)

files-in = $(basename $(notdir $(wildcard $(foreach it,$1,tests/python/$(it)/test_*.py))))
python-files = $(call files-in,*)
python-inputs = $(common) $(python-support) $(addprefix python:,$1)
# These use the machine's own ports.
port-files = test_containers test_grading_autograder test_grading_ovid_program test_grading_traces test_grading_ways \
	test_starters
# Only a release runs these, since other files test the same code with fewer seeds.
sweep-files = test_episode_ends test_system_anomalies
longest-files = test_docs test_class test_virtual_time test_search test_systems test_system_commands \
	test_system_faults test_system_files test_system_regressions test_master
other-files = $(filter-out $(quick-files) $(port-files) $(sweep-files) $(longest-files),$(python-files))
python-tests = $(addprefix python/,$(longest-files) $(other-files))
python/%: private inputs = $(call python-inputs,$(notdir $@))
$(quick-python): private inputs = $(call python-inputs,$(notdir $@))
$(python-tests) $(addprefix python/,$(sweep-files)) $(quick-python): $(build)
	$(with-ovid)
	python3 tests/python/run.py $(notdir $@)
python/ports: private inputs = $(call python-inputs,$(port-files))
python/ports: $(build)
	$(with-ovid)
	python3 tests/python/run.py $(port-files)
python/test_docs python/test_inputs: private inputs = .
python/test_stops: private inputs = $(call python-inputs,test_stops) README.md
python/test_checks python/test_cycles python/test_layers: private inputs = $(call python-inputs,$(notdir $@)) .ci
python/client: private inputs = $(common) crate:chat crate:herd clients/python
python/client: $(build)
	$(with-ovid)
	cd clients/python && PYTHONPATH=src ../../$(python) -m unittest discover -v -s tests

grade/%: private inputs = $(grader)
grade/chatroom: $(build)
	$(grade) --jobs 1 --search 1
# The chat room stands for the other labs, which get one generated test; `ledger` has that of Raft. A release has the whole search.
$(addprefix grade/,$(labs)): grade/%: $(build)
	$(grade) --lab $* $(firstword $(wildcard labs/$*/reference) labs/$*/solution) -k generated/seed-1 --search 1
ledger: private inputs = $(grader) tests/systems tests/python/solutions
ledger: $(build)
	tests/systems/ledger.py $(ovid)
real-time/%: private inputs = $(grader)
real-time/chatroom: $(build)
	$(grade) --jobs 2 --real-time
$(addprefix real-time/,$(labs)): real-time/%: $(build)
	$(grade) --lab $* --real-time -k generated/seed-1

platforms = tests/python/platforms.py $(ovid) --jobs 1
platform/%: private inputs = $(call python-inputs,platforms) part:grader
platform/docker-user: platform/%: $(build)
	$(platforms) --shared --platforms $* --labs chatroom --parts correct
platform/replay: $(build)
	$(platforms) --shared --labs raft glomers --parts replay

cpython/%: private inputs = $(tester) tests/systems
cpython/sample: $(build)
	tests/systems/cpython.py $(ovid) --sample

netns-tests = netns/overlay netns/machines netns/homes netns/consul
netns/%: private inputs = $(common) tests/netns $(uses)
netns/overlay: private uses = crate:server
netns/machines: private uses = crate:kvs crate:chat crate:gossip crate:herd
netns/homes netns/homes-in-time: private uses = crate:herd
netns/consul: private uses = crate:gossip
$(netns-tests): netns/%: $(build)
	NODE_PATH=$(CURDIR)/target/ci-node/node_modules $(python) tests/netns/$*.py --server $(ovid)

faults = kill,freeze,wipe,cut
chaos-tests = chaos/herd chaos/shards chaos/chat chaos/jetstream chaos/keys chaos/kvs
chaos/%: private inputs = $(services)
chaos/kvs chaos/shards chaos/jetstream: private inputs = $(common) crate:kvs
chaos/keys: private inputs = $(common) crate:gossip
chaos/chat chaos/herd: private inputs = $(common) crate:$(notdir $@)
chaos/kvs: private flags = --seconds 10 --faults $(faults),full
chaos/shards: private flags = --shards 4 --seconds 15 --rate 20 --faults $(faults)
chaos/jetstream: private flags = --engine jetstream --seed 2 --seconds 12 --faults $(faults)
chaos/chat: private flags = --service chat --seconds 15 --faults $(faults),full
chaos/keys: private flags = --service keys --seconds 12 --faults $(faults),full
# Without `wipe`: it takes a minute until conversations are back on an emptied disk.
chaos/herd: private flags = --service herd --seconds 20 --faults kill,freeze,cut
$(chaos-tests): $(build)
	$(ovid) chaos $(flags)

grader tester services:
ifeq ($(tier),commit)
# The platform with the fewest rights stands for the others, which a release has.
grades = grade/chatroom platform/docker-user $(addprefix grade/,$(filter-out raft,$(labs)))
real-time-grades = $(addprefix real-time/,chatroom $(labs))
first: $(cheap-lints) build/tests lint/dependencies site lint/rust quick build/program
busy: python/ports $(addprefix python/,$(longest-files)) ledger $(system-tests) $(grades) $(python-tests) \
	python/client cpython/sample $(quick-pieces)
waiting: $(real-time-grades) $(netns-tests) $(chaos-tests)
background: lint/features
compute alone:

# The parts. The lints, the manual and the checks' own tests belong to none.
python-of = $(filter $(addprefix %/,$(call files-in,$1)),$(python-tests) $(quick-python))
own-checks = $(addprefix python/,test_checks test_cycles test_docs test_inputs test_layers)
grader tester services: $(call crates-of,base) quick/commands
grader: $(filter-out $(own-checks) $(call python-of,tester services),$(python-tests) $(quick-python)) python/ports \
	quick/course system/trace ledger $(grades) $(real-time-grades)
tester: $(filter-out quick/course,$(call crates-of,tester)) $(call python-of,tester) quick/simulated system/maelstrom \
	ledger cpython/sample
services: $(call crates-of,services) $(call python-of,services) quick/root quick/doc $(service-tests) python/client \
	$(netns-tests) $(chaos-tests)
endif

# A release and the soak. A release has the seed 1.

ifneq ($(tier),commit)
is-soak = $(filter soak,$(tier))
# $(call size,RELEASE,SOAK)
size = $(if $(is-soak),$2,$1)
# The first of a round's seeds. No two rounds share one.
first-seed = $(call size,1,$(seed)000)
$(if $(is-soak),$(eval minutes = 120))

# The README's first command, which builds the reduced program.
grade/readme: private inputs = $(grader) .ci/oldest-python
grade/readme: build/release
	.ci/oldest-python python3 grading/grading.py

# For the other labs, a release has the same submissions in `reference`, `own` and `platform`.
checked-labs = $(addprefix lab/,shards $(call size,,$(labs) chatroom glomers))
lab/%: private inputs = $(grader)
$(checked-labs): lab/%: $(build)
	$(ovid) grade --lab $* --check --jobs 1 $(call size,,--seed $(seed))
references = $(addprefix reference/,$(patsubst labs/%,%,$(wildcard labs/*/reference labs/raft/solution labs/*/variants/*.patch)))
reference/%: private inputs = $(grader)
$(references): reference/%: $(build)
	$(ovid) grade --lab $(firstword $(subst /, ,$*)) labs/$* --jobs 1 --seed $(seed)
own-solutions = $(addprefix own/,$(labs))
own/%: private inputs = $(grader)
$(own-solutions): own/%: $(build)
	$(grade) --lab $* --real-time --jobs 2 $(call size,,--seed $(seed))
threaded = $(patsubst tests/python/%,%,$(wildcard tests/python/solutions/*/*-threads))
solutions/%: private inputs = $(grader) tests/python/solutions tests/oracle/hashicorp
$(threaded): solutions/%: $(build)
	$(ovid) grade --lab $(notdir $(*:-threads=)) tests/python/$@ --jobs 1 --seed $(seed)
solutions/hashicorp: $(build)
	.ci/apt golang-github-hashicorp-raft-{,boltdb-}dev
	$(ovid) grade --lab raft tests/oracle/hashicorp --jobs 1 --seed $(seed)

# The labs' own wrong solutions are in `lab` and `platform`. The soak asks for 9 of 10 seeds.
bug-shards = $(addprefix bugs/,1 2 3 4 5 6 7 8)
bugs/%: private inputs = $(grader) tests/bugs.py tests/bugs.json tests/bug_grader.py tests/bug_causes.py tests/python/solutions tests/systems
tools/findings: private inputs = tests/systems/findings.py tests/systems/findings-requirements.txt
tools/findings: tools
	PYTHONPATH=tests/systems python3 -c 'import findings; findings.install()'
$(bug-shards): bugs/%: $(build) tools/findings
	tests/bugs.py $(ovid) --shard $*/$(words $(bug-shards)) \
		$(call size,-k examples/ -k solutions/ -k findings/,--seed $(first-seed) --seeds 10)
bugs/causes: $(build)
	tests/bug_causes.py $(ovid) first --at-least 8

# A release tries each test, wrong solution and replay on one of the platforms.
platform-labs = $(addprefix platform/,bayou raft paxos chain commit glomers chatroom)
$(platform-labs): platform/%: $(build)
	$(platforms) --labs $* $(call size,--shared --parts correct wrong,)

system-files = $(addprefix examples/systems/,$(addsuffix /system.toml,etcd nats queue redis register) etcd/upgrade.toml etcd/quorum.toml) \
	$(wildcard tests/systems/*.toml tests/systems/disk/*.toml)
safe-systems = $(addprefix safe/,$(system-files))
search = --seed $(first-seed) --seeds 100 --budget $(call size,20,300) --jobs 1
safe/%: private inputs = $(program) tests/systems
$(safe-systems): safe/%: $(build)
	PATH=$(dir $(ovid)):$(CURDIR)/target/ci-python/bin:$$PATH ovid test $* $(search) --store target/systems/$*
safe/bank: $(build)
	tests/systems/disk/bank $(ovid) $(search)
ext4: private inputs = $(common) tests:engine
ext4: build/tests
	target/debug/examples/ext4 $(call size,10,100)

seeded-crates = $(addprefix seeds/,herd gossip service chat overlay log kvs labs store testbed sim server maelstrom \
	systems trace agent sorted checkers cluster search grid irc engine stepper)
seeds/%: private inputs = $(code) -tests/python
all-seeds = OVID_ALL_SEEDS=1 RUST_TEST_THREADS=1 PROPTEST_CASES= PROPTEST_RNG_SEED=$(seed) $(call size,,OVID_SERVICE_RUNS=200)
# With the root's features, the crates need no second build.
$(seeded-crates): seeds/%: build/tests
	$(all-seeds) $(cargo-test) --package ovid --package ovid-$* --lib -- --include-ignored \
		--skip scenarios::tests --skip simulated::tests
ignored: private inputs = $(code) -tests/python
ignored: build/tests
	RUST_TEST_THREADS=1 $(cargo-test) --lib -- --ignored
seeds/root: build/tests tools
	$(all-seeds) $(cargo-test) --package ovid --lib --examples --test all -- --include-ignored --skip python:: --skip course::
seeds/linux: build/tests tools
	$(all-seeds) $(cargo-test) --package ovid --package ovid-engine --package ovid-stepper --test linux --test stepper \
		--test shortcuts --test preemption --test startups
sampled-files = $(foreach it,$(python-files),$(if $(findstring @tiers.,$(file <$(wildcard tests/python/*/$(it).py))),$(it)))
sampled-tests = $(addprefix seeds/,$(sampled-files))
$(sampled-tests): private inputs = $(code)
seeds/test_docs: private inputs = .
$(sampled-tests): seeds/%: $(build)
	$(with-ovid)
	python3 tests/python/run.py --release $*

simulations: private inputs = $(services)
simulations: $(build)
	scenarios=$$($(ovid) sim list | grep -o '^[a-z][a-z-]*')
	for flags in $$scenarios 'keys --servers 4 --failure-model send'; do
		$(ovid) sim $$flags --seed $(first-seed) --runs $(call size,10,200) --jobs 1 || failed=1
	done
	for name in $$($(ovid) sim list | awk -F: '/^[a-z]/ { name = $$1 } /only if named: restarts/ { print name }'); do
		$(ovid) sim $$name --faults all,restarts --seed $(first-seed) --runs $(call size,3,100) --jobs 1 || failed=1
	done
	[ -z "$${failed:-}" ]
simulations/herd: private inputs = $(services)
simulations/herd: $(build)
	$(ovid) sim herd --seed $(first-seed) --runs 1000 --jobs 1

long-chaos = $(addprefix chaos/long-,kvs chat gossip keys herd)
$(long-chaos): chaos/long-%: $(build)
	$(ovid) chaos --service $* --seed $(seed) --seconds $(call size,60,300) \
		--faults $(faults)$(if $(filter kvs chat keys,$*),$(comma)full)
comma = ,
netns/homes-in-time: $(build)
	python3 tests/netns/homes.py --server $(ovid) --within 2

cpython/all: $(build)
	tests/systems/cpython.py $(ovid) --seed $(seed)
corpus: private inputs = $(tester) tests/corpus .ci/apt
corpus: private minutes = $(call size,40,180)
corpus: $(build)
	tests/corpus/run.py $(ovid) $(call size,--quick,)
servers: private inputs = $(grader) tests/systems/servers
servers: $(build)
	SEED=$(seed) tests/systems/servers/run $(ovid)
compose: private inputs = $(grader) tests/systems/compose tests/python
compose: $(build)
	tests/systems/compose/debian_images.py
	tests/systems/compose/with-docker tests/systems/compose/compare.py $(ovid) --seeds $(call size,3,12)
	# The tests of the stand-in for `docker` expect these answers.
	tests/systems/compose/with-docker tests/python/programs/docker_session.sh debian-redis
	tests/systems/compose/with-docker $(python) tests/systems/compose/pull.py $(ovid)
laptop: private inputs = $(grader) clients/pip tests/systems/laptop.py tests/systems/compose tests/python
laptop: $(build)
	tests/systems/laptop.py $(ovid)
slurm: private inputs = $(grader) .ci/slurm tests/python
slurm: $(build)
	OVID_BIN=$(ovid) .ci/slurm python3 tests/python/run.py test_slurm

# The latest comes first. A release is upgraded from that one, and the soak from all.
releases = ec0766b9 $(call size,,de728d56 5ceda3e8 fefb6314 86bc1ce9 57b29c28 5c4e4beb e5f38d5 d053322)
$(addprefix build/,$(releases)): build/%:
	.ci/old-release $*
upgrade/%: private inputs = $(program) tests/upgrade
$(addprefix upgrade/,$(releases)): upgrade/%: $(build) build/%
	export PYTHONPATH=clients/python/src
	$(python) tests/upgrade/rolling.py $* "$$(.ci/old-release $*)" $(ovid)
	$(if $(filter 5c4e4beb,$*),$(python) tests/upgrade/herd_mail.py "$$(.ci/old-release $*)" $(ovid))

# The ledger counts work, and misses a change in its price.
speed: private inputs = $(grader) tests/systems
speed: private minutes = 40
speed: $(build)
	folder=$$(mktemp -d) && trap 'rm -r "$$folder"' EXIT && chmod 755 "$$folder"
	install "$$(.ci/old-release $(firstword $(releases)) release)" "$$folder/old" && install $(ovid) "$$folder/new"
	# The programs run as another user, who may be unable to reach the checkout.
	install -Dt "$$folder/bin" target/ci-bin/{etcd,redis-*} && install -Dt "$$folder/lib" target/ci-conda/lib/lib{ssl,crypto}.so.3
	PATH=$$folder/bin:$$PATH tests/systems/bench_costs.py "$$folder/new" --old "$$folder/old" --rounds 2 \
		--only '^(grades|etcd):|^busy: (etcd|pytest|redis|shell)'

arm64-parts = $(addprefix arm64/6.12/,stepper linux engine labs) $(call size,,$(addprefix arm64/6.1/,stepper linux engine labs))
arm64/%: private inputs = $(grader) tests:engine tests:stepper .ci/arm64 .ci/arm64-rust
arm64/%: private minutes = $(call size,30,120)
build/arm64: tools
	.ci/arm64 build $(call size,6.12,6.12 6.1)
$(arm64-parts): arm64/%: build/arm64
	.ci/arm64 test $(subst /, ,$*)
lint/arm64: tools
	$(idle) .ci/stepper arm64

# The wheels with their own optimised builds are left to the soak.
packages = $(addprefix package/,$(call size,git deb wheels,crates tester wheel student))
package/%: private inputs = $(program) docs/start .ci/packages .ci/service .ci/oldest-python
package/wheels: private prefix = .ci/oldest-python
$(packages): package/%: $(build)
	$(prefix) .ci/packages $*
package/service: $(build)
	.ci/service $(ovid)
test-tester: tools
	cargo test-tester --locked --no-fail-fast
oracle/%: private inputs = $(services) clients tests/oracle tests/proto
oracle/raft:
	ORACLE_FIRST=$(first-seed) ORACLE_SEEDS=1000 $(idle) .ci/oracle tests/oracle
oracle/proto: tools
	OVID_PYTHON=$(CURDIR)/$(python) $(idle) .ci/oracle tests/proto
	$(python) clients/python/generate.py --check

first: tools build/release build/tests tools/findings build/arm64 $(addprefix build/,$(releases))
busy:
compute: $(arm64-parts) $(checked-labs) $(platform-labs) $(bug-shards) bugs/causes platform/replay seeds/linux simulations \
	$(call size,$(references) ignored,$(seeded-crates) seeds/root simulations/herd) $(threaded) solutions/hashicorp \
	corpus cpython/all servers compose laptop $(addprefix python/,$(sweep-files)) $(sampled-tests) $(safe-systems) safe/bank ext4 \
	slurm
waiting: $(own-solutions) $(addprefix upgrade/,$(releases)) $(long-chaos)
background: $(call size,lint/arm64 documentation oracle/proto,oracle/raft)
alone: $(packages) $(call size,package/service test-tester grade/readme speed netns/homes-in-time,)
endif
