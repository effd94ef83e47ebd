package main

import (
	"os"
	"os/exec"
	"testing"
)

const clientsGuide = "docs/guides/python-node.md"

// clientsScript starts each test of a client's package, in an empty directory outside the checkout.
const clientsScript = `
cd "$work"
export HOME=$work
pip() { /usr/bin/python3 -m pip --quiet --disable-pip-version-check "$@" --no-index; }

# extract LANGUAGE SUFFIX saves the guide's programs as app1.SUFFIX, app2.SUFFIX and so on.
extract() {
  awk -v language="$1" -v suffix="$2" '
    /^\140\140\140/ { inside = substr($1, 4) == language; n += inside; next }
    inside { print > ("app" n "." suffix) }' "$repo/` + clientsGuide + `"
}

# run COMMAND... runs the guide's main program, and stops it when it has used each feature.
run() {
  "$muster" server >>log 2>&1 &
  healthy "$muster" ctl put app/limit 42
  "$@" >>log 2>&1 &
  for want in 'the limit is.*42' 'holding the lock' 'web is at.*127.0.0.1:' 'sending to: ann'; do
    healthy grep "$want" log
  done
  kill $!
  wait $!
}
`

func runWithClients(t *testing.T, script string, programs ...string) {
	t.Helper()
	t.Parallel()
	for _, program := range programs {
		if _, err := exec.LookPath(program); err != nil {
			missing(t, "no "+program+": run 'make deps FOR=ecosystem'")
		}
	}
	runIsolated(t, clientsScript+script, "root=/", "PATH="+os.Getenv("PATH"),
		"repo="+only(t, "..", ".."), "muster="+only(t, ".", binary),
		"wheel="+only(t, made, "*.whl"), "archive="+only(t, made, "*.tgz"))
}

func TestGuideRunsFromTheWheelUnderStrictMypy(t *testing.T) {
	runWithClients(t, `
/usr/bin/python3 -m venv --without-pip venv
pip --python venv/bin/python install "$wheel"
extract python py
# Strict mypy reports the comment as unused if the client has no types.
echo 'import muster; muster.Client().lookup(1)  # type: ignore[arg-type]' > wrong.py
mypy --strict --python-executable venv/bin/python *.py
run venv/bin/python -u app1.py

PYTHONPATH=$(echo "$work"/venv/lib/*/site-packages) gunicorn -c app2.py wsgiref.simple_server:demo_app >>log 2>&1 &
healthy venv/bin/python -c 'import muster; assert muster.Client().lookup("web") == ["127.0.0.1:8000"]'
`, "/usr/bin/pip3", "mypy", "gunicorn")
}

func TestGuideRunsFromTheNPMArchiveUnderStrictTypeScript(t *testing.T) {
	runWithClients(t, `
echo '{}' > package.json
npm install --offline --no-audit --no-fund --no-update-notifier "$archive"
version=$(node -p 'require("./node_modules/muster-client/package.json").version')
test "${archive##*/}" = "muster-client-$version.tgz"
cmp "$repo/LICENSE" node_modules/muster-client/LICENSE
extract js mts
cat > wrong.mts <<END
import { Client } from 'muster-client'
// @ts-expect-error
new Client().lookup(1)
END
tools=$repo/cmd/internal/console/ui/node_modules
"$tools/.bin/tsc" --strict --module nodenext --target es2022 --lib es2022 \
  --typeRoots "$tools/@types" --types node *.mts
run node app1.mjs
`, "npm")
}

func TestPipInstallsTheSamePackageFromGit(t *testing.T) {
	runWithClients(t, `
git init --quiet clone
(cd "$repo" && cp -a --parents .gitignore LICENSE sdk/python "$work/clone")
git -C clone add .
git -C clone -c user.name=test -c user.email=test@example.com commit --quiet -m test
pip install --no-build-isolation --no-compile --target installed "git+file://$work/clone#subdirectory=sdk/python"

/usr/bin/python3 -m wheel unpack --dest unpacked "$wheel" # verifies RECORD
diff -r installed/muster unpacked/*/muster
cmp "$repo/LICENSE" "$(find installed -name LICENSE)"
metadata() { grep -vE '^((Metadata-)?Version|License-File|Dynamic):|^$' "$1"/*.dist-info/METADATA | sort; }
metadata installed | diff - <(metadata unpacked/*)
`, "/usr/bin/pip3")
}

func TestPythonVersionsAreInNormalForm(t *testing.T) {
	for from, want := range map[string]string{
		"1.2.3":                   "1.2.3",
		"1.2.3-rc1":               "1.2.3rc1",
		"1.2.3-beta2":             "1.2.3b2",
		"1.2.4-git20261218182149": "1.2.4.dev20261218182149",
		"1.2.3-Own-build1":        "1.2.3.dev0+own.build1",
	} {
		if got := pythonVersion(from); got != want {
			t.Errorf("%s becomes %s, want %s", from, got, want)
		}
	}
}
