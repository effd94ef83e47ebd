package muster_test

import (
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
)

const modulePath = "github.com/musterhq/muster/"

// layers says for each package which of ours it may import: the floors of
// ARCHITECTURE.md. A pattern ending in /... covers a folder. The first match
// in order decides. Tests may import anything.
var layers = []struct {
	pkg     string
	imports []string
	why     string
}{
	{"core/vfs", nil, "floor 0 stands on nothing of ours"},
	{"core/interval", nil, "floor 0 stands on nothing of ours"},
	{"core/pki", []string{"internal/textfile"}, "floor 0 stands on nothing else of ours"},
	{"core/door", nil, "floor 0: who comes in is found out without knowing what for"},
	{"core/wire", nil, "floor 0: the form of messages, not what they say"},
	{"core/visible", nil, "floor 0: what is text is shown the same everywhere"},
	{"core/socket", nil, "floor 0: bytes, not what they say"},
	{"core/doze", nil, "floor 0: ticks, not what they are for"},
	{"core/governor", nil, "floor 0: it knows the runtime alone"},
	{"core/spec", nil, "the specification must not share code with what it specifies"},
	{"core/journal", nil, "floor 0: who wrote a revision, not what"},
	{"core/load", nil, "floor 0: counts by name"},
	{"core/wal", []string{"core/vfs"}, "floor 1"},
	{"core/mvcc", []string{"core/interval"}, "floor 1: the store does no I/O"},
	{"core/lease", nil, "floor 1: time is an argument, storage somebody else's"},
	{"core/auth", []string{"core/interval"}, "floor 1"},
	{"core/membership", nil, "floor 1"},
	{"core/login", []string{"core/auth", "core/door", "internal/textfile"}, "floor 2: who somebody is, not what he does"},
	{"core/machine", []string{"core/wire", "core/mvcc", "core/lease", "core/auth", "core/membership", "core/interval"}, "the state machine must not know log, disk or network"},
	{"core/checkpoint", []string{"core/vfs", "core/mvcc", "core/lease", "core/membership", "core/machine"}, "floor 2: the state as a file"},
	{"core/watch", []string{"core/mvcc", "core/interval"}, "floor 3: fan-out knows events and history, nothing of raft"},
	{"core/replica", []string{"core/wal", "core/checkpoint", "core/vfs"}, "floor 3: the raft stepper"},
	{"core/transport", []string{"core/pki", "core/socket", "core/checkpoint"}, "floor 3: bytes between members"},
	{"core/node/datadir", []string{"core/vfs", "core/wal"}, "floor 4: names and small files, nothing of what they say"},
	{"core/node/snapshot", []string{"core/vfs", "core/lease", "core/machine", "core/checkpoint"}, "floor 4: a state as a file, and back"},
	{"core/node/restore", []string{
		"core/vfs", "core/wal", "core/membership", "core/machine", "core/checkpoint", "core/node/datadir", "core/node/snapshot",
	}, "floor 4: a directory is made without a member"},
	{"core/node/etcddata", []string{
		"core/vfs", "core/membership", "core/machine", "core/node/datadir", "core/node/snapshot", "core/node/restore",
	}, "floor 4: an import is a restore of what etcd has"},
	{"core/node/recovery", []string{
		"core/vfs", "core/membership", "core/node", "core/node/datadir", "core/node/snapshot", "core/node/restore",
	}, "floor 4: a recovery is a restore of what a stopped member has"},
	{"core/node/nodetest", []string{"core/vfs", "core/machine", "core/membership", "core/node/snapshot"}, "only tests import it"},
	{"core/node/joining", []string{
		"core/vfs", "core/membership", "core/machine", "core/transport", "core/node/datadir",
	}, "floor 4: who joins has no state and no log yet"},
	{"core/node/founding", []string{
		"core/vfs", "core/membership", "core/machine", "core/checkpoint", "core/transport", "core/node/datadir", "core/node/snapshot", "core/node/joining",
	}, "floor 4: who founds asks whether it should join instead"},
	{"core/node", []string{
		"core/doze",
		"core/node/datadir", "core/node/snapshot", "core/node/joining", "core/node/founding",
		"core/vfs", "core/interval", "core/pki", "core/wal", "core/mvcc", "core/lease", "core/auth", "core/membership",
		"core/machine", "core/checkpoint", "core/watch", "core/replica", "core/transport", "core/journal",
	}, "floor 4 joins floors 0 to 3 and knows no gRPC"},
	{"core/rpc", []string{
		"core/door", "core/wire", "core/socket",
		"core/node", "core/node/snapshot", "core/machine", "core/watch", "core/checkpoint", "core/interval",
		"core/mvcc", "core/lease", "core/auth", "core/login", "core/membership", "core/journal", "core/load",
	}, "floor 5: wire formats end here"},
	{"core/ops", nil, "floor 5 declares the interfaces it needs"},
	{"core/console", nil, "the console is static files: it calls the HTTP APIs like any client"},
	{"core/gateway", nil, "floor 5 declares the interfaces it needs"},
	{"core/keysv2", []string{"core/machine", "core/interval"}, "floor 5 acts through the v3 services; of the machine it knows how a change is marked"},
	{"core/server", []string{"core/...", "internal/textfile"}, "floor 6 assembles core and hears of nothing above it"},
	{"core/simtest", []string{
		"core/node/...", "core/replica", "core/machine", "core/watch", "core/vfs", "core/spec", "core/wal",
		"core/checkpoint", "core/mvcc", "core/lease", "core/auth", "core/membership", "core/transport",
	}, "the simulator steps what the server runs"},
	{"sdk", []string{"internal/textfile", "internal/clientenv"}, "users import the SDK: it must not bring the server along"},
	{"internal/copyfile", []string{"sdk"}, "the form of a copy on disk, not where it comes from"},
	{"sdk/cache", []string{"sdk", "internal/copyfile"}, "the watched copy of a prefix stands on the SDK alone"},
	{"recipes/rpc/v3lockpb/gw", []string{"recipes/rpc/v3lockpb"}, "JSON routes, apart from the messages so that only a server links them"},
	{"recipes/rpc/v3electionpb/gw", []string{"recipes/rpc/v3electionpb"}, "as v3lockpb's"},
	{"recipes/rpc", []string{"sdk", "recipes/..."}, "recipes never import core"},
	{"sdk/mustertest", []string{"sdk"}, "it starts the real binary for tests and links none of it"},
	{"recipes/internal/recipetest", []string{"sdk", "sdk/mustertest"}, "only tests import it"},
	{"recipes/httpapi", []string{"sdk", "recipes/...", "internal/openapi"}, "a caller over HTTP gets no further than an SDK client"},
	{"recipes/...", []string{"sdk", "recipes/internal/...", "internal/dispatch"}, "recipes stand on the SDK alone"},
	{"discovery", []string{"sdk"}, "discovery stands on the SDK alone"},
	{"discovery/httpapi", []string{"discovery", "discovery/catalog", "sdk", "internal/far", "internal/openapi"}, "a caller over HTTP gets no further than an SDK client"},
	{"discovery/balance", []string{"discovery", "discovery/catalog", "sdk"}, "a client chooses from what the catalog knows"},
	{"discovery/link", []string{"discovery", "internal/far", "recipes/lock", "sdk"}, "a link is a client of two clusters"},
	{"discovery/...", []string{"discovery", "sdk", "sdk/cache", "internal/far", "internal/rootcmd"}, "discovery never imports core"},
	{"dnsserver/...", []string{"discovery/...", "dnsserver/...", "sdk", "sdk/cache"}, "the DNS server never imports core"},
	{"registrar/...", []string{"discovery/...", "registrar/...", "sdk", "sdk/cache", "internal/far", "internal/rootcmd", "internal/textfile"}, "the registrar never imports core"},
	{"examples/...", []string{"sdk", "sdk/cache", "recipes/...", "discovery/..."}, "examples are what a user would write"},
	{"internal/simbug", nil, "any package may hold a hook for a known bug"},
	{"internal/far", []string{"discovery", "sdk"}, "copiers, readers and commands share how links are stored"},
	{"internal/openapi", nil, "schemas are derived alike for every HTTP API"},
	{"internal/rootcmd", nil, "checks and templates run commands by one rule"},
	{"internal/typed", nil, "whatever is typed is read alike on all floors"},
	{"internal/clientenv", nil, "commands and the SDK read the same variables"},
	{"internal/relaylimit", []string{"internal/dialopt"}, "the agent's endpoints share how large replies are received"},
	{"internal/outlast", nil, "contexts stand on nothing of ours"},
	{"internal/binding", nil, "clients share the decision which cluster they belong to"},
	{"internal/reserve", nil, "members and the registry agree on which writes may exceed the quota"},
	{"internal/budget", nil, "members and agents bound the memory of their requests alike"},
	{"internal/budget/grpcbudget", nil, "members and agents bound their gRPC calls alike"},
	{"internal/dialopt", nil, "programs instrument the SDK's connections without an exported setting"},
	{"internal/dispatch", []string{"sdk"}, "both ends of a busy queue's stream act through the SDK"},
	{"internal/waitkey", nil, "members, recipes and commands agree on the keys of waiters"},
	{"internal/share", nil, "an agent's users share its tables and probes alike"},
	{"internal/sharing", nil, "recipes learn from the SDK which calls may share work"},
	{"internal/signin", []string{"internal/share"}, "the SDK and the agent log in alike"},
	{"internal/redact", nil, "credentials are removed from URLs alike on all floors"},
	{"internal/historyid", nil, "members and clients share the identity of a history"},
	{"internal/yamlfile", []string{"internal/textfile"}, "files with settings are read alike on all floors"},
	{"internal/history", []string{"internal/simbug"}, "what tests of all floors play stands on nothing else of ours"},
	{"internal/membertest", []string{"core/...", "sdk"}, "only tests import it"},
	{"internal/registrytest", []string{"core/spec", "discovery", "discovery/catalog", "sdk"}, "only tests import it"},
	{"internal/transcript", []string{"discovery", "internal/far", "sdk"}, "only tests import it"},
	{"internal/wholefile", nil, "files are replaced alike on all floors"},
	{"internal/textfile", nil, "how people save text stands on nothing of ours"},
	{"internal/choices", nil, "what tests of all floors draw from stands on nothing of ours"},
	{"internal/released", nil, "what tests hold against earlier releases stands on nothing of ours"},
	{"cmd/...", []string{"..."}, "the top wires everything"},
	{"", nil, "the root holds tests only"},
}

// anywhere lists the utility packages that every floor may import.
var anywhere = []string{
	"internal/relaylimit",
	"internal/binding", "internal/budget", "internal/budget/grpcbudget", "internal/dialopt", "internal/historyid", "internal/outlast",
	"internal/redact", "internal/reserve", "internal/share", "internal/sharing", "internal/signin", "internal/simbug", "internal/typed", "internal/wholefile",
	"internal/waitkey", "internal/yamlfile",
}

func matches(pattern, pkg string) bool {
	if base, ok := strings.CutSuffix(pattern, "..."); ok {
		return strings.HasPrefix(pkg+"/", base)
	}
	return pattern == pkg
}

func TestPackagesImportOnlyLowerFloors(t *testing.T) {
	files := 0
	err := filepath.WalkDir(".", func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		name := d.Name()
		if d.IsDir() && path != "." && (strings.HasPrefix(name, ".") || name == "testdata" || name == "node_modules" || path == "bin") {
			return filepath.SkipDir
		}
		if _, err := os.Stat(filepath.Join(path, "go.mod")); d.IsDir() && path != "." && err == nil {
			return filepath.SkipDir // a module of its own: etcd's server, to measure against
		}
		if d.IsDir() || !strings.HasSuffix(name, ".go") || strings.HasSuffix(name, "_test.go") {
			return nil
		}
		files++
		pkg := filepath.ToSlash(filepath.Dir(path))
		if pkg == "." {
			pkg = ""
		}
		i := slices.IndexFunc(layers, func(l struct {
			pkg     string
			imports []string
			why     string
		},
		) bool {
			return matches(l.pkg, pkg)
		})
		if i < 0 {
			t.Errorf("%s is on no floor: give package %s a line in layers_test.go and in ARCHITECTURE.md", path, pkg)
			return nil
		}
		f, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.ImportsOnly)
		if err != nil {
			return err
		}
		for _, spec := range f.Imports {
			imp, err := strconv.Unquote(spec.Path.Value)
			if err != nil {
				return err
			}
			if strings.HasPrefix(imp, "go.etcd.io/etcd/server") || strings.HasPrefix(imp, "go.etcd.io/etcd/client/v3") {
				t.Errorf("%s imports %s: etcd's server and client never enter our binaries", path, imp)
			}
			ours, ok := strings.CutPrefix(imp, modulePath)
			if !ok || ours == pkg || slices.Contains(anywhere, ours) {
				continue
			}
			if !slices.ContainsFunc(layers[i].imports, func(p string) bool { return matches(p, ours) }) {
				t.Errorf("%s imports %s, which %s may not: %s", path, ours, pkg, layers[i].why)
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	if files < 20 {
		t.Fatalf("looked at %d files only: the walk is broken", files)
	}
}
