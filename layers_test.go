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

// A rule says which packages of this module a group of packages may import. The utility packages
// are always allowed. Each list is separated by spaces, and a pattern that ends in /... covers a
// directory.
type rule struct{ packages, imports, reason string }

// utilities may be imported by any package. They may import only each other.
const utilities = `
	internal/agefile internal/atomicfile internal/backupstatus internal/binding internal/blob internal/budget/... internal/certclock internal/certmetric internal/clientenv internal/clientinfo
	internal/consuldef internal/consulkeys internal/consulstate internal/ctxutil internal/dialopt internal/enroll/... internal/fairshare internal/follow internal/historyid internal/rangedigest
	internal/hostrecord internal/hostrule internal/housekeeping internal/httpx internal/presence internal/profile internal/pulse
	internal/idleticker internal/interval internal/logbudget internal/moment internal/openapi internal/parse internal/pbwire
	internal/redact internal/relayed internal/relaylimit internal/release internal/removal internal/reserve internal/retry internal/signin
	internal/simbug internal/socket internal/suspicion internal/termescape internal/textfile internal/vfs
	internal/waitkey internal/yamlfile`

// clientLibraries are the packages that users import.
const clientLibraries = " sdk sdk/cache recipes/... discovery/... dnsserver/... registrar/... internal/consulnode internal/forget internal/linkstate internal/httpx/httpstatus "

// layers holds the import rules, from the lowest layer up. The first rule that matches a package
// applies. Tests may import anything.
var layers = []rule{
	{utilities, "", "utilities know nothing of the product"},
	{"internal/config internal/proctree internal/runtimetune internal/systemd internal/trustedexec", "", "process support knows nothing of the product"},

	// The core.
	{"core/spec", "", "the specification shares no code with what it specifies"},
	{"core/access core/pki core/journal core/reqstats core/ops core/api/v3json", "", "these declare the interfaces that they need"},
	{"core/wal core/mvcc core/lease core/auth core/membership", "", "the parts of the state are independent"},
	{"core/authn", "core/auth core/access", "authentication does not depend on the request"},
	{"core/machine", "core/mvcc core/lease core/auth core/membership", "the state machine knows no log, disk or network"},
	{"core/checkpoint", "core/mvcc core/lease core/membership core/machine", "a checkpoint is the state as a file"},
	{"core/archive", "core/machine", "the archive format knows commands, but no storage"},
	{"core/archive/vault", "core/archive", "the vault stores objects and does not interpret entries"},
	{"core/archive/replay", `core/archive core/archive/vault core/auth core/checkpoint core/machine core/membership core/mvcc core/node
		core/node/snapshot internal/blob`, "a replay applies entries as a member does, and knows no command"},
	{"core/archive/replay/replaytest", "core/archive/... core/machine core/membership core/node/snapshot internal/blob", "only tests import it"},
	{"core/archive/source/...", "core/archive core/archive/source/wire core/auth", "the backup service's client knows no member and no storage"},
	{"core/watch", "core/mvcc", "watches know events and history, but not raft"},
	{"core/replica", "core/wal core/checkpoint", "the raft stepper does not know the state"},
	{"core/transport", "core/pki core/checkpoint", "the transport only moves bytes between members"},
	{"core/node/datadir", "core/wal", "it names files and does not interpret them"},
	{"core/node/snapshot", "core/lease core/machine core/checkpoint", "it converts between states and files"},
	{"core/node/restore", "core/wal core/membership core/machine core/checkpoint core/node/datadir core/node/snapshot", "a restore needs no running member"},
	{"core/node/etcddata", "core/membership core/machine core/node/datadir core/node/snapshot core/node/restore", "an import is a restore from etcd's data"},
	{"core/node/recovery", "core/membership core/machine core/node core/node/datadir core/node/snapshot core/node/restore", "a recovery is a restore from a stopped member"},
	{"core/node/join", "core/membership core/machine core/transport core/node/datadir", "a joining member has no state and no log"},
	{
		"core/node/bootstrap", "core/membership core/machine core/checkpoint core/transport core/node/datadir core/node/snapshot core/node/join",
		"a bootstrap first checks whether it should join instead",
	},
	{"core/node/nodetest", "core/machine core/membership core/node/snapshot", "only tests import it"},
	{"core/node", `core/node/datadir core/node/snapshot core/node/join core/node/bootstrap core/pki core/wal core/mvcc core/lease core/auth
		core/membership core/machine core/checkpoint core/watch core/replica core/transport core/journal`, "a node knows no client API"},
	{"core/api/v3rpc", `core/access core/authn core/node core/node/snapshot core/machine core/watch core/checkpoint core/mvcc core/lease core/auth
		core/membership core/journal core/reqstats core/wal core/archive core/archive/source/wire`, "wire formats end here"},
	{"core/issuer/...", "core/issuer/... core/access core/auth core/machine core/membership core/node core/pki", "the issuer knows the replicated state, but no listener"},
	{"core/api/v2http", "core/machine core/access", "the v2 API acts through the v3 services"},
	{"core/server", "core/... internal/config", "the server assembles the core and knows no extension"},
	{"core/door core/gateway", "core/access core/api/v3json", "these only keep old import paths valid"},
	{"core/simtest", `core/node/... core/replica core/machine core/watch core/spec core/wal core/checkpoint core/mvcc core/lease core/auth
		core/membership core/transport`, "the simulator steps the code that the server runs"},

	// Client libraries. They never import the core.
	{"sdk", "", "the SDK must not link the server"},
	{"internal/httpx/httpstatus", "sdk", "it maps the SDK's errors to HTTP statuses"},
	{"internal/cachefile internal/dispatch", "sdk", "these define formats for the client libraries"},
	{"internal/hold", "sdk", "recipes and commands share how a session is replaced"},
	{"sdk/cache", "sdk internal/cachefile", "the cache needs only the SDK"},
	{"internal/testutil/program", "", "it only runs processes"},
	{"sdk/mustertest internal/testutil/cluster", "sdk internal/testutil/cluster internal/testutil/program", "they start the real binary and link none of it"},
	{"recipes/internal/recipetest", "sdk sdk/mustertest", "only tests import it"},
	{"recipes/rpc/... recipes/httpapi", "sdk recipes/... internal/httpx/httpstatus", "a remote caller can do no more than an SDK client"},
	{"recipes/...", "sdk recipes/internal/... internal/dispatch internal/hold", "recipes need only the SDK"},
	{"discovery", "sdk", "the registry needs only the SDK"},
	{"internal/linkstate", "sdk discovery", "links, readers and commands share how links are stored"},
	{"internal/follow/hub", "core/api/v3rpc core/machine discovery discovery/catalog internal/linkstate", "the hub serves a catalog and knows no listener"},
	{"internal/consulnode", "discovery discovery/catalog", "agents and the leader share how Consul's nodes and checks are found"},
	{"internal/dnsname", "discovery discovery/catalog", "the DNS server and the balancer share what a name means"},
	{"internal/forget", "sdk discovery/catalog", "commands and the HTTP API share how records are forgotten"},
	{"discovery/httpapi", "sdk discovery discovery/catalog internal/forget internal/linkstate internal/httpx/httpstatus", "a remote caller can do no more than an SDK client"},
	{"discovery/balance", "sdk sdk/cache discovery discovery/catalog internal/dnsname", "a balancer chooses from the catalog"},
	{"discovery/link", "sdk discovery internal/linkstate recipes/lock", "a link is a client of two clusters"},
	{"discovery/catalog", "sdk sdk/cache discovery internal/cachefile internal/linkstate", "the catalog is a client of the core, and saves the topics that it follows"},
	{"discovery/...", "sdk sdk/cache discovery internal/linkstate internal/trustedexec", "the registry is a client of the core"},
	{"dnsserver/...", "sdk sdk/cache discovery/... dnsserver/... internal/consulnode internal/dnsname", "the DNS server is a client of the core"},
	{"registrar/...", "sdk sdk/cache discovery/... registrar/... internal/consulnode internal/linkstate internal/trustedexec internal/httpx/httpstatus", "the registrar is a client of the core"},
	{"examples/...", "sdk sdk/cache recipes/... discovery/...", "examples use only what users can"},

	// Programs.
	{"internal/console", "", "the console is static files that call the HTTP APIs"},
	{"internal/keysync", "sdk discovery core/machine core/mvcc internal/inspect/valuediff", "commands and the console share how keys are undone, exported and imported"},
	{"internal/inspect/...", "core/... internal/inspect/..." + clientLibraries, "inspection reads a member's state and knows no command"},
	{
		"internal/member/folderapi", "core/access core/mvcc core/server sdk internal/httpx/httpstatus internal/inspect/... internal/keysync",
		"the console's routes only run keysync as their caller",
	},
	{
		"internal/member", "core/... internal/member/folderapi internal/console internal/inspect/... internal/dispatch internal/follow/hub internal/config" + clientLibraries,
		"a member mounts extensions on the core and knows neither the agent nor commands",
	},
	{"internal/cli/connect", "sdk internal/config", "it turns flags into the SDK's configuration"},
	{"internal/daemonid", "sdk internal/config", "an identity is kept by a client of the cluster"},
	{"internal/agent/tcpproxy", "", "the TCP proxy only moves bytes"},
	{"internal/agent/...", `core/access core/api/v3json core/api/v3rpc core/auth core/pki core/server internal/agent/... internal/cachefile
		internal/cli/connect internal/config internal/daemonid internal/runtimetune internal/systemd internal/trustedexec` + clientLibraries, "the agent reaches members only as a client"},
	{"internal/bench/fleet", "internal/agent internal/bench/... internal/testutil/cluster internal/testutil/program" + clientLibraries, "this separate program runs the agent's own code"},
	{"internal/bench/...", "core/pki internal/bench/... internal/config" + clientLibraries, "benchmarks measure from outside"},
	{"internal/cli/server", "core/server core/node core/node/etcddata internal/member internal/config internal/runtimetune internal/systemd", "the command only configures and runs a member"},
	{"internal/cli/ctl internal/cli/ctlv2/...", `core/... internal/cli/connect internal/cli/ctl internal/cli/ctlv2/client internal/config internal/console
		internal/cli/archiveflags internal/keysync internal/cli/restoreflags internal/hold internal/proctree
		internal/inspect/...` + clientLibraries, "ctl is a client, except for offline work on data directories"},
	{"internal/cli/restoreflags", "core/issuer/keyring core/machine core/node/restore core/server", "it turns flags into a restore's configuration"},
	{"internal/cli/archiveflags", "core/archive/... internal/blob internal/config internal/inspect/phrase", "it turns flags into an open archive"},
	{"internal/backup", "core/archive/... core/machine sdk recipes/lock", "the runner reaches members only as a client"},
	{"internal/cli/backup", `core/... sdk internal/agent internal/backup internal/backupstatus internal/blob internal/cli/archiveflags internal/cli/connect
		internal/cli/restoreflags internal/config internal/daemonid internal/inspect/phrase internal/systemd`, "the commands only configure the runner and read archives"},
	{"internal/cli/pki", "core/pki core/issuer/... sdk internal/cli/connect internal/config", "the command manages certificates and CAs"},
	{"internal/cli/link", "sdk discovery discovery/link internal/agent internal/cli/connect internal/config internal/daemonid internal/linkstate internal/systemd", "the command only configures and runs links"},
	{"internal/cli/registrar", "discovery registrar internal/agent internal/config internal/systemd internal/trustedexec", "the command runs a part of the agent"},
	{"internal/cli", "core/server internal/agent internal/bench internal/cli/... internal/config", "the root command assembles the others"},
	{"cmd/muster", "internal/cli", "main only runs the root command"},

	// Test support. No rule above lets the binary import it.
	{"internal/testutil/...", "core/... internal/follow/hub internal/testutil/..." + clientLibraries, "test helpers know no command"},
	{"internal/test/... .", "", "these hold tests"},
}

// matches reports whether one of the patterns covers pkg.
func matches(patterns, pkg string) bool {
	return slices.ContainsFunc(strings.Fields(patterns), func(pattern string) bool {
		if dir, ok := strings.CutSuffix(pattern, "..."); ok {
			return strings.HasPrefix(pkg+"/", dir)
		}
		return pattern == pkg
	})
}

func TestPackagesImportOnlyLowerLayers(t *testing.T) {
	files := 0
	err := filepath.WalkDir(".", func(path string, d fs.DirEntry, err error) error {
		if err != nil || path == "." {
			return err
		}
		name := d.Name()
		if d.IsDir() {
			_, err := os.Stat(filepath.Join(path, "go.mod"))
			if otherModule := err == nil; otherModule || name[0] == '.' || name == "testdata" || name == "node_modules" || path == "bin" {
				return filepath.SkipDir
			}
		} else if strings.HasSuffix(name, ".go") && !strings.HasSuffix(name, "_test.go") {
			files++
			checkImports(t, path)
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	if files < 20 {
		t.Fatalf("the walk found only %d files", files)
	}
}

func checkImports(t *testing.T, path string) {
	pkg := filepath.ToSlash(filepath.Dir(path))
	i := slices.IndexFunc(layers, func(r rule) bool { return matches(r.packages, pkg) })
	if i < 0 {
		t.Errorf("%s is in no layer: add a rule for %s to layers_test.go", path, pkg)
		return
	}
	f, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.ImportsOnly)
	if err != nil {
		t.Fatal(err)
	}
	for _, spec := range f.Imports {
		imported, err := strconv.Unquote(spec.Path.Value)
		if err != nil {
			t.Fatal(err)
		}
		if strings.HasPrefix(imported, "go.etcd.io/etcd/server") || strings.HasPrefix(imported, "go.etcd.io/etcd/client/v3") {
			t.Errorf("%s imports %s: the binary must not link etcd's server or client", path, imported)
		}
		ours, ok := strings.CutPrefix(imported, modulePath)
		if !ok {
			continue
		}
		// The specification may not even import the utility packages, because it must share no code
		// with the implementation.
		if utility := matches(utilities, ours) && pkg != "core/spec"; !utility && !matches(layers[i].imports, ours) {
			t.Errorf("%s may not import %s: %s", path, ours, layers[i].reason)
		}
	}
}
