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

// A rule says which packages of this module a group of packages may import. Each list is separated
// by spaces, and a pattern that ends in /... covers a directory.
type rule struct{ packages, imports, reason string }

// everywhere lists the only packages that need no rule to be imported.
const everywhere = "internal/base/... internal/files/..."

// trees says which other directories each directory may import, from the lowest layer up. Here a
// name covers everything below it unless it ends in "/.", and the names of internal's entries are
// written without "internal/".
var trees = []rule{
	{"base", "", "general helpers know nothing of the product"},
	{"files", "", "file formats and durable writes know nothing of the product"},
	{"limit", "", "limits on memory and work know nothing of what they limit"},
	{"process", "", "flags, signals and child processes know nothing of the product"},
	{"registry/consuldef", "", "this stored format is part of the records of instances and of hosts"},
	{"identity", "limit process", "who a client, machine or cluster is does not depend on what is stored"},
	{"keyspace", "registry/consuldef identity", "the keys under /muster/ and their rules know no client and no server"},
	{"protocol", "identity keyspace/. limit", "what clients and members send each other knows neither side"},
	{"core", "identity keyspace/. limit protocol process/config", "the core knows no client library, no program and no record's format"},
	{"client/localnode", "process", "the SDK uses it to find the host's agent"},
	{
		"sdk", "identity keyspace process protocol client/cachefile client/localnode testutil/cluster",
		"the SDK must not link the server",
	},
	{
		"client", "sdk identity keyspace/. keyspace/configrecord limit process protocol",
		"helpers for clients are built on the SDK alone",
	},
	{"recipes", "sdk client identity keyspace limit protocol testutil/prereq", "recipes are clients of the core"},
	{"diagnosis", libraries, "the rules of diagnosis read the state of the core and the registry"},
	{"registry/hub registry/sweep", libraries + " diagnosis", "these run in a member"},
	{
		"registry/.", "sdk client/localnode client/paging keyspace protocol registry/consuldef",
		"the registry's records need only the SDK",
	},
	{
		"registry", "sdk client/paging discovery identity keyspace",
		"helpers for the registry's readers are built on its records and catalog",
	},
	{
		"discovery", "sdk recipes/lock recipes/election client identity keyspace limit process protocol registry",
		"the registry is a client of the core",
	},
	{"dnsserver", "sdk discovery registry", "the DNS server only reads the registry"},
	{
		"registrar", "sdk discovery client identity keyspace limit process protocol registry",
		"the registrar is a client of the core",
	},
	{"examples", "sdk recipes discovery", "examples use only what users can"},
	{"load", "dnsserver/mmsg", "load generators measure from outside"},
	{"cmd/musterlab", libraries + " cmd load testutil", "the laboratory is not shipped"},
	{"cmd", libraries + " diagnosis load", "programs may use every library"},
	{"testutil/must testutil/poll", "", "the tests of every package may import these"},
	{"testutil", libraries, "test helpers may use every library"},
	{"test/e2e/harness", libraries + " testutil", "the helpers of the end-to-end tests may use every library"},
	{"test", "", "system tests have no shipped code"},
	{". internal", "", "these packages only document the others"},
}

const libraries = "core sdk recipes discovery dnsserver registrar " +
	"client identity keyspace limit process protocol registry"

// support lists the directories whose importers are decided by trees alone.
const support = everywhere + ` internal/client/... internal/identity/... internal/keyspace/...
	internal/limit/... internal/process/... internal/protocol/... internal/registry/... cmd/internal/support/...`

// inMember lists the exceptions to support. They link the core, so no client library may import them.
const inMember = "internal/registry/hub internal/registry/sweep"

func isSupport(pkg string) bool { return matches(support, pkg) && !matches(inMember, pkg) }

// clientLibraries are the packages that users import.
const clientLibraries = " sdk sdk/cache recipes/... discovery/... dnsserver/... registrar/... "

// inspection is the packages behind explain and doctor.
const inspection = " cmd/internal/inspect/... internal/diagnosis/... "

// layers narrows the rules of trees for the packages outside support, from the lowest layer up. The
// first rule that matches a package applies. Tests may import anything.
var layers = []rule{
	// The core.
	{"core/spec", "", "the specification shares no code with what it specifies"},
	{"core/access core/pki core/journal core/reqstats core/ops core/api/v3json", "", "these declare the interfaces that they need"},
	{"core/history", "", "the history stores events and knows no command"},
	{"core/describe", "core/auth core/history core/machine core/membership", "a description needs only the command"},
	{"core/wal core/mvcc core/lease core/auth core/membership", "", "the parts of the state are independent"},
	{"core/authn", "core/auth core/access core/history", "authentication does not depend on the request"},
	{"core/overload", "", "the detector sees only its samples"},
	{"core/machine", "core/mvcc core/lease core/auth core/membership", "the state machine knows no log, disk or network"},
	{"core/checkpoint", "core/mvcc core/lease core/membership core/machine", "a checkpoint is the state as a file"},
	{"core/archive", "core/machine", "the archive format knows commands, but no storage"},
	{"core/archive/vault", "core/archive", "the vault stores objects and does not interpret entries"},
	{"core/archive/replay", `core/archive core/archive/vault core/auth core/checkpoint core/machine core/membership core/mvcc core/node
		core/node/snapshot core/describe`, "a replay applies entries as a member does"},
	{"core/archive/replay/replaytest", "core/archive/... core/machine core/membership core/node/snapshot", "only tests import it"},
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
		core/overload core/describe core/history
		core/membership core/machine core/checkpoint core/watch core/replica core/transport core/journal`, "a node knows no client API"},
	{"core/api/v3rpc", `core/access core/authn core/node core/node/snapshot core/machine core/watch core/checkpoint core/mvcc core/lease core/auth
		core/describe core/history
		core/membership core/journal core/reqstats core/wal core/archive core/archive/source/wire`, "wire formats end here"},
	{
		"core/issuer/...",
		`core/issuer/... core/access core/auth core/machine core/membership core/mvcc core/node core/pki
		core/describe core/history`,
		"the issuer knows the replicated state, but no listener",
	},
	{"core/api/v2http", "core/machine core/access", "the v2 API acts through the v3 services"},
	{"core/server", "core/...", "the server assembles the core and knows no extension"},
	{"core/simtest", `core/node/... core/replica core/machine core/watch core/spec core/wal core/checkpoint core/mvcc core/lease core/auth
		core/membership core/transport core/overload`, "the simulator steps the code that the server runs"},

	// Client libraries. They never import the core.
	{"sdk", "", "the SDK must not link the server"},
	{"sdk/cache", "sdk", "the cache needs only the SDK"},
	{"internal/testutil/program internal/testutil/prereq", "internal/testutil/prereq", "they only run processes"},
	{"internal/testutil/slot", "", "it only locks files"},
	{
		"sdk/mustertest internal/testutil/cluster",
		`sdk internal/testutil/cluster internal/testutil/poll internal/testutil/prereq internal/testutil/program
		internal/testutil/slot`,
		"they start the real binary and link none of it",
	},
	{"recipes/internal/recipetest", "sdk sdk/mustertest internal/testutil/prereq", "only tests import it"},
	{"recipes/rpc/... recipes/httpapi", "sdk recipes/...", "a remote caller can do no more than an SDK client"},
	{"recipes/...", "sdk recipes/internal/...", "recipes need only the SDK"},
	{"discovery", "sdk recipes/election", "the registry needs only the SDK, and gives elections an option"},
	{"discovery/httpapi", "sdk discovery discovery/catalog", "a remote caller can do no more than an SDK client"},
	{"discovery/balance", "sdk sdk/cache discovery discovery/catalog", "a balancer chooses from the catalog"},
	{"discovery/link", "sdk discovery recipes/lock", "a link is a client of two clusters"},
	{"discovery/catalog", "sdk sdk/cache discovery", "the catalog is a client of the core, and saves the topics that it follows"},
	{"discovery/...", "sdk sdk/cache discovery", "the registry is a client of the core"},
	{"dnsserver/...", "sdk sdk/cache discovery/... dnsserver/...", "the DNS server is a client of the core"},
	{"registrar/...", "sdk sdk/cache discovery/... registrar/...", "the registrar is a client of the core"},
	{"examples/...", "sdk sdk/cache recipes/... discovery/...", "examples use only what users can"},

	// What programs share with the libraries' and the system's tests.
	{
		"internal/registry/hub", "core/api/v3rpc core/machine discovery discovery/catalog",
		"the hub serves a catalog and knows no listener",
	},
	{
		"internal/diagnosis/...", "core/... discovery discovery/catalog internal/diagnosis/...",
		"the rules judge the facts that they are given",
	},
	{
		"internal/registry/sweep", "core/... sdk discovery discovery/catalog internal/diagnosis/...",
		"the leader's rules know none of a member's other parts",
	},
	{"internal/load/...", "dnsserver/mmsg internal/load/...", "load generators measure from outside"},

	// Programs.
	{"cmd/internal/console", "", "the console is static files that call the HTTP APIs"},
	{
		"cmd/internal/keysync", `sdk discovery dnsserver/records core/machine core/mvcc
		internal/diagnosis/phrase cmd/internal/inspect/valuediff`,
		"commands and the console share how keys are undone, exported and imported",
	},
	{
		"cmd/internal/settings", "sdk discovery dnsserver/records core/auth core/machine core/api/v3rpc",
		"a settings file is applied by a client, which first checks it with the members' rules",
	},
	{
		"cmd/internal/inspect/...", "core/..." + inspection + clientLibraries,
		"inspection reads a member's state and knows no command",
	},
	{
		"cmd/internal/member/folderapi", "core/access core/mvcc core/server sdk cmd/internal/keysync" + inspection,
		"the console's routes only run keysync as their caller",
	},
	{"cmd/internal/member/rendezvous", "core/...", "the rendezvous only decides how a member starts"},
	{
		"cmd/internal/member",
		"core/... cmd/internal/member/... cmd/internal/console " + inMember + inspection + clientLibraries,
		"a member mounts extensions on the core and knows neither the agent nor commands",
	},
	{"cmd/internal/agent/tcpproxy", "", "the TCP proxy only moves bytes"},
	{
		"cmd/internal/agent/...", `core/access core/api/v3json core/api/v3rpc core/auth core/pki core/server
		cmd/internal/agent/... internal/diagnosis/phrase` + clientLibraries,
		"the agent reaches members only as a client",
	},
	{"cmd/internal/demo", "cmd/internal/console" + clientLibraries, "the demo runs members and agents as processes"},
	{
		"cmd/internal/bench/...", "cmd/internal/bench/... internal/load/..." + clientLibraries,
		"benchmarks measure from outside",
	},
	{"cmd/internal/cli/server", `core/server core/node core/node/etcddata cmd/internal/member
		internal/diagnosis/phrase`, "the command only configures and runs a member"},
	{
		"cmd/internal/cli/ctl cmd/internal/cli/ctlv2/...", `core/... cmd/internal/cli/ctl cmd/internal/cli/ctlv2/client
		cmd/internal/console cmd/internal/cli/archiveflags cmd/internal/keysync cmd/internal/settings
		cmd/internal/cli/restoreflags` + inspection + clientLibraries,
		"ctl is a client, except for offline work on data directories",
	},
	{
		"cmd/internal/cli/restoreflags", "core/issuer/keyring core/machine core/node/restore core/server",
		"it turns flags into a restore's configuration",
	},
	{
		"cmd/internal/cli/archiveflags", "core/archive/... internal/diagnosis/phrase",
		"it turns flags into an open archive",
	},
	{
		"cmd/internal/backup", "core/archive/... core/machine sdk recipes/lock",
		"the runner reaches members only as a client",
	},
	{
		"cmd/internal/cli/backup", `core/... sdk cmd/internal/agent cmd/internal/backup cmd/internal/cli/archiveflags
		cmd/internal/cli/restoreflags internal/diagnosis/phrase`,
		"the commands only configure the runner and read archives",
	},
	{"cmd/internal/cli/pki", "core/pki core/issuer/... sdk", "the command manages certificates and CAs"},
	{
		"cmd/internal/cli/link", "sdk discovery discovery/link cmd/internal/agent",
		"the command only configures and runs links",
	},
	{
		"cmd/internal/cli/registrar", "discovery discovery/probe registrar cmd/internal/agent",
		"the command runs a part of the agent",
	},
	{
		"cmd/internal/cli", "core/server cmd/internal/agent cmd/internal/bench cmd/internal/demo cmd/internal/cli/...",
		"the root command assembles the others",
	},
	{"cmd/muster", "cmd/internal/cli", "main only runs the root command"},

	// The laboratory. No rule above lets the binary import it.
	{
		"cmd/musterlab/fleet",
		"cmd/musterlab/affinity cmd/internal/agent internal/load/... internal/testutil/..." + clientLibraries,
		"this separate program runs the agent's own code",
	},
	{
		"cmd/musterlab/...", "core/pki cmd/internal/bench cmd/musterlab/affinity internal/load/..." + clientLibraries,
		"the laboratory measures from outside",
	},

	// Test support. No rule above lets the binary import it.
	{
		"internal/testutil/...", "core/... internal/registry/hub internal/testutil/..." + clientLibraries,
		"test helpers know no command",
	},
	{
		"internal/test/e2e/harness", "core/... internal/test/e2e/harness/... internal/testutil/..." + clientLibraries,
		"the end-to-end tests run commands only as processes",
	},
	{"internal/test/... . cmd core internal", "", "these hold tests or documentation"},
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

// within reports whether pkg is in one of the directories, which are named as in trees.
func within(dirs, pkg string) bool {
	pkg = strings.TrimPrefix(pkg, "internal/")
	return slices.ContainsFunc(strings.Fields(dirs), func(dir string) bool { return strings.HasPrefix(pkg+"/", dir+"/") || dir == pkg+"/." })
}

func checkImports(t *testing.T, path string) {
	pkg := filepath.ToSlash(filepath.Dir(path))
	tree := slices.IndexFunc(trees, func(r rule) bool { return within(r.packages, pkg) })
	layer := slices.IndexFunc(layers, func(r rule) bool { return matches(r.packages, pkg) })
	if tree < 0 || layer < 0 && !isSupport(pkg) {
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
		isServer := strings.HasPrefix(imported, "go.etcd.io/etcd/server")
		isClient := strings.HasPrefix(imported, "go.etcd.io/etcd/client/v3")
		if isServer || (isClient && pkg != "internal/test/e2e/harness") { // only tests may import the harness
			t.Errorf("%s imports %s: the binary must not link etcd's server or client", path, imported)
		}
		ours, ok := strings.CutPrefix(imported, modulePath)
		if !ok {
			continue
		}
		if r := trees[tree]; !matches(everywhere, ours) && !within(r.packages+" "+r.imports, ours) {
			t.Errorf("%s may not import %s: %s", path, ours, r.reason)
		}
		if layer < 0 && matches(inMember, ours) {
			t.Errorf("%s may not import %s, which links the core", path, ours)
		}
		// The specification may not even import support packages, because it must share no code with
		// the implementation.
		if layer < 0 || (isSupport(ours) && pkg != "core/spec") {
			continue
		}
		if r := layers[layer]; !matches(r.imports, ours) {
			t.Errorf("%s may not import %s: %s", path, ours, r.reason)
		}
	}
}
