package cli

import (
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/internal/support/help"
)

// adviceFor returns the advice for a command line, without running anything.
func adviceFor(line string) string {
	root, args := buildCommand(strings.Fields(line), wholeTree)
	help.Visit(root, func(cmd *cobra.Command) { cmd.SetErr(new(strings.Builder)) })
	_, _ = adviseOnMistake(root, args) // TestMistakesKeepTheirExitCodes checks the error
	return help.Advice(resolve(root, args).cmd)
}

func TestAMistakeLeadsToTheRightCommand(t *testing.T) {
	const v2 = "for etcd's v2 API, whose keys start with a slash, run: "
	for line, want := range map[string]string{
		// spellings
		"muster sever":                      "try 'muster server'",
		"muster agent statsu":               "try 'muster agent status'",
		"muster ctl servce lsit":            "try 'muster ctl service list'",
		"muster ctl SERVICE show web":       "try 'muster ctl service show'",
		"muster ctl election x":             "try 'muster ctl elect'",
		"muster ctl -w json snapshto save":  "try 'muster ctl snapshot save'",
		"muster ctl --api 2 sett a b":       "try 'muster ctl --api 2 set'",
		"muster server --datadir x":         "try --data-dir",
		"muster registrar run --address ::": "try --addr",

		// words in the wrong place
		"muster dns list":             "try 'muster ctl dns list'",
		"muster ctl registrar run":    "try 'muster registrar run'",
		"muster ctl list services":    "try 'muster ctl service list'",
		"muster ctl deregister web/a": "try 'muster ctl service deregister'",

		// habits
		"muster status":                  "try 'muster ctl doctor'",
		"muster ctl host get h1":         "try 'muster ctl node show'",
		"muster ctl hosts":               "try 'muster ctl node list'",
		"muster ctl queue push q x":      "try 'muster ctl queue put'",
		"muster ctl queue pop q":         "try 'muster ctl queue take'",
		"muster ctl service get web":     "try 'muster ctl service show'",
		"muster ctl node uncordon h1":    "try 'muster ctl node resume'",
		"muster ctl sub t":               "try 'muster ctl topic subscribe'",
		"muster ctl service list --json": "try -w json",
		"muster ctl keys":                "try 'muster ctl ls'",
		"muster ctl ls -R /app":          "try 'muster ctl get PREFIX --prefix --keys-only' for the keys at all levels",
		"muster ctl get a -recurse":      "try " + keyPrefix,
		"muster ctl queue frobnicate --all": "its commands are cancel, dead, expedite, list, pause, peek, put, " +
			"replay, resume, stats, take",

		// etcdctl's v2 commands
		"muster ctl set /k $v":            "try 'muster ctl put'; " + v2 + "muster ctl --api 2 set /k '$v'",
		"etcdctl mkdir /d -ttl 5":         v2 + "etcdctl --api 2 mkdir /d -ttl 5",
		"muster ctl watch --forever /k":   v2 + "muster ctl --api 2 watch --forever /k",
		"muster ctl -u ann:pw mkdir /d":   v2 + "muster ctl --api 2 -u ann mkdir /d",
		"etcdctl --no-sync user add a:pw": v2 + "etcdctl --api 2 --no-sync user add a",
		"muster ctl --cacert c set /k v":  "try 'muster ctl put'",
		"etcdctl mkdir -C http://a:pw@b":  "this is a command of etcd's v2 API: put --api 2 first",
		"muster ctl --api 3 set /k v":     "try 'muster ctl put'",

		// nothing more destructive than what was typed
		"muster ctl rmdir /d":             v2 + "muster ctl --api 2 rmdir /d",
		"muster ctl mk /k v":              v2 + "muster ctl --api 2 mk /k v",
		"muster ctl delete queue q":       "see 'muster ctl queue --help'",
		"muster ctl read queue q":         "try 'muster ctl queue peek', or 'muster ctl queue take' to remove an item",
		"muster ctl lease revive 1":       "its commands are grant, keep-alive, list, revoke, timetolive",
		"muster ctl cluster remove m2":    "try 'muster ctl member --help'",
		"muster ctl user delete-role a r": "its commands are add, delete, get, grant-role, list, passwd, revoke-role",
		"muster ctl delete cursor orders": "",
		"muster ctl node rm h1":           "try 'muster ctl node forget'",
		"muster ctl unregister web":       "try 'muster ctl service deregister'",
		"muster ctl queue get q":          "try 'muster ctl queue peek', or 'muster ctl queue take' to remove an item",

		// no guess
		"muster ctl frobnicate":         "",
		"muster ctl --api 2 frobnicate": "",
		"muster server frobnicate":      "",

		// no mistake
		"muster ctl get services":               "",
		"muster ctl lock list":                  "",
		"muster ctl lock a -- ls --recursive":   "",
		"muster registrar run --namespace shop": "",
		"muster server --config status":         "",
		"muster help server":                    "",
	} {
		if got := adviceFor(line); got != want {
			t.Errorf("%s:\n got %q\nwant %q", line, got, want)
		}
	}
}

func TestMistakesKeepTheirExitCodes(t *testing.T) {
	for _, c := range []struct {
		line string
		code int
		want string
	}{
		{"sidecar --name web", 2, `unknown command "sidecar" for "muster": try 'muster registrar run `},
		{"agent statsu --all", 2, `unknown command "statsu" for "muster agent": try 'muster agent status'`},
		{"server --datadir x", 2, "unknown flag: --datadir: try --data-dir"},
		{"ctl service register --port 80", 1, `Error: unknown command "register" for "muster ctl service"`},
		{"ctl servce", 1, "muster ctl: try 'muster ctl service list'"},
		{"ctl service drain web a", 128, "try 'muster ctl service drain web/a'"},
		{"ctl service drain web", 128, "'muster ctl service show web' lists the IDs"},
		{"ctl --api 2 sett", 3, "No help topic for 'sett'; try 'muster ctl --api 2 set'"},
		{"ctl --api 2 sett --all", 1, `unknown command "sett"`},
		{"ctl lease list all", 128, `unexpected argument "all"`},
		{"ctl put k -1", 1, "put -- before it"},
		{"ctl put k -Xmx2g", 1, "put -- before it"},
		{"ctl queue put q -----BEGIN", 1, "put -- before it"},
		{"ctl --api 2 set k -1", 1, "put -- before it"},
		{"ctl lease list -1", 1, "list: see 'muster ctl lease list --help'"},
		{"ctl --endpoints 127.0.0.1：1 get k", 128, "is not host:port; replace the full-width colon"},
		{"ctl --endpoints 127.0.0.1:1，127.0.0.1:2 get k", 128, "full-width comma"},
		{"ctl explain key k --at 14：05", 128, "full-width colon"},
		{"server --listen-client-urls http://127.0.0.1:1，http://127.0.0.1:2", 2, "URL: replace the full-width comma"},
		{"server --dns-listen 127.0.0.1：1", 2, "full-width colon"},
		{"ctl service register --help", 0, "Usage:"},
		{"--help frobnicate", 0, "Usage:"},
		{"-h server", 0, "Usage:"},
		{"--version server", 0, "muster Version"},
		{"pki --help frobnicate", 0, "Usage:"},
		{"pki frobnicate --help", 2, "its commands are"},
		{"__complete ctl serv", 0, "service\t"},
	} {
		cmd := command(t, "muster", nil, strings.Fields(c.line)...)
		out, _ := cmd.CombinedOutput()
		if code := cmd.ProcessState.ExitCode(); code != c.code || strings.Count(string(out), c.want) != 1 {
			t.Errorf("muster %s: exit code %d and %q, want %d and %q", c.line, code, out, c.code, c.want)
		}
	}
}

func TestSynonymsNameCommandsThatExist(t *testing.T) {
	var names []string
	help.Visit(commandTrees()[0], func(cmd *cobra.Command) { names = append(names, cmd.Name()) })
	for _, s := range synonyms {
		for name := range strings.FieldsSeq(s.commands) {
			if !slices.Contains(names, name) {
				t.Errorf("no command is named %s", name)
			}
		}
	}
}
