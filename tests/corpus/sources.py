"""Where packages come from, and the defaults of their entries.

The scripts run as the ordinary user, with the variables NAME, VERSION, NEEDS and CORPUS, which is the cache.
"""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True)
class Source:
    # Leaves the package in the folder `source`.
    fetch: str
    # Runs in the cache, once for all packages.
    tools: str = ""
    # Debian's packages for all entries.
    debian: str = ""
    # For a source in Debian, `needs` are Debian's packages, and so are the build dependencies that match this.
    dependencies: str | None = None
    # Runs in `source`, before the entry's `build`.
    prepare: str = ""
    build: str = ""
    command: str = ""
    arguments: str = ""


UNPACK = "mkdir source && tar -xf {} -C source --strip-components=1"
APT = (
    'apt-get -qq -o Dir::Etc::SourceList="$CORPUS/apt/sources.list" -o Dir::Etc::SourceParts=/dev/null '
    '-o Dir::State::Lists="$CORPUS/apt/lists" -o Dir::Cache="$CORPUS/apt"'
)
# A repository of another vendor may have no sources.
SOURCE_LISTS = f"""
mkdir -p apt/lists/partial
apt-get indextargets --no-release-info --format 'deb-src $(REPO_URI) $(RELEASE) $(COMPONENT)' 'Identifier: Packages' |
    sort -u >apt/sources.list
{APT} update || true
"""
# Debian keeps only its latest revision, so an entry names the upstream version.
FROM_DEBIAN = f"""
{APT} source --download-only --only-source "$NAME"
ls "$NAME"_"$VERSION"[-+~.]*dsc
dpkg-source --no-check --extract ./*.dsc source
"""

# The backends are shared, since an isolated build would install them again for each package.
PYTHON_TOOLS = r"""
/usr/bin/python3 -m venv python
python/bin/pip install --upgrade pytest==9.2.0 \
    setuptools setuptools-scm hatchling hatch-vcs flit-core poetry-core uv-build
"""
NODE_TOOLS = "npm install --prefix packages mocha@12.0.3 tape@5.10.2"
# Most development dependencies are linters and bundlers.
NODE_PREPARE = """
npm pkg delete devDependencies
npm install --no-package-lock --no-save --legacy-peer-deps $NEEDS
"""
# Debian's libraries for Go are no modules, so a package must be at its import path.
GO_PREPARE = r"""
path=$(sed -n 's/^XS-Go-Import-Path: *\([^, ]*\).*/\1/Ip' debian/control)
path=../go/src/${path:-$(sed -n 's/^module //p' go.mod)}
mkdir -p "$(dirname "$path")"
mv ../source "$path"
ln -s "${path#../}" "$CORPUS/packages/go/$NAME/source"
"""
JUNIT = "junit4 junit5 libopentest4j-java libopentest4j-reporting-java libapiguardian-java libpicocli-java"
# Only the tests are compiled. The library itself is among the `needs`.
JAVA_PREPARE = f"""
mkdir -p jars classes
dpkg -L {JUNIT} libhamcrest-java libunivocity-parsers-java $NEEDS | grep '^/usr/share/java/.*jar$' |
    xargs realpath | sort -u | xargs ln -st jars
[ ! -d src/test/resources ] || cp -r src/test/resources/. classes
"""

SOURCES = {
    "pypi": Source(
        debian="python3-venv python3-dev",
        tools=PYTHON_TOOLS,
        fetch='pip download --no-deps --no-build-isolation --no-binary "$NAME" "$NAME==$VERSION"\n'
        + UNPACK.format("./*.tar.gz"),
        prepare='pip install --no-build-isolation --target ../site "$NAME==$VERSION" $NEEDS',
        # The projects' own options mostly ask for coverage, which needs a plugin.
        command="python -m pytest -o addopts=",
    ),
    "crates": Source(
        fetch='cargo info "$NAME@$VERSION"\n'
        + UNPACK.format('"$CARGO_HOME"/registry/cache/*/"$NAME-$VERSION.crate"'),
        # Without their lock files, the crates share the builds of their dependencies.
        prepare="rm -f Cargo.lock rust-toolchain*",
        build="cargo test --tests --no-run",
        command="cargo test --offline",
        arguments="--tests",
    ),
    "npm": Source(
        tools=NODE_TOOLS,
        fetch='npm pack "$NAME@$VERSION"\n' + UNPACK.format("./*.tgz"),
        prepare=NODE_PREPARE,
        command="mocha",
    ),
    "node": Source(
        debian="dpkg-dev",
        tools=SOURCE_LISTS + NODE_TOOLS,
        fetch=FROM_DEBIAN,
        prepare=NODE_PREPARE,
        command="mocha",
    ),
    "go": Source(
        debian="dpkg-dev golang-go",
        tools=SOURCE_LISTS,
        fetch=FROM_DEBIAN,
        dependencies=r"golang-\S+-dev",
        prepare=GO_PREPARE,
        build="go test -vet=off -exec true .",
        command="go test -vet=off -count=1 -v",
        arguments=".",
    ),
    "java": Source(
        debian=f"dpkg-dev default-jdk-headless {JUNIT}",
        tools=SOURCE_LISTS,
        fetch=FROM_DEBIAN,
        dependencies="",
        prepare=JAVA_PREPARE,
        build="find src/test -name '*.java' | xargs javac -nowarn -proc:none -encoding UTF-8 -cp 'jars/*' -d classes",
        command="java -cp classes:jars/* org.junit.platform.console.ConsoleLauncher",
        arguments="--scan-classpath classes",
    ),
    "c": Source(
        debian="dpkg-dev autoconf automake cmake libtool pkg-config",
        tools=SOURCE_LISTS,
        fetch=FROM_DEBIAN,
        dependencies="",
        build="[ -x configure ] || autoreconf -fi; ./configure --disable-static CFLAGS=-g; make; make check TESTS=",
        command="make check",
    ),
    "ruby": Source(
        debian="dpkg-dev ruby ruby-rspec",
        tools=SOURCE_LISTS,
        fetch=FROM_DEBIAN,
        dependencies=r"ruby-(?!all-dev|dev)\S+",
        command="rspec",
    ),
    "perl": Source(
        debian="dpkg-dev perl",
        tools=SOURCE_LISTS,
        fetch=FROM_DEBIAN,
        dependencies=r"lib(?!test-pod|pod-|perl-critic|test-perl-critic)\S+-perl",
        build="perl Makefile.PL && make",
        command="prove -bv",
        arguments="t",
    ),
}
