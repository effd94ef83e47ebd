package docs

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// A reader follows a runbook on the production fixture.
type reader struct {
	*cluster.Production
	t       *testing.T
	pasted  map[string]string // the values of words such as MEMBER_TOKEN
	running *program.Process  // the latest command that runs until it is stopped
}

// events maps a part of a command to what happens before the first command that contains it.
type events map[string]func(*reader)

// A leg is a part of a page that a reader follows.
type leg struct {
	page    string
	heading string // only the commands directly below it count; empty for the whole page
	repeat  string // the hosts on which the page says to do the same, with the shown host first
}

var (
	importKeys   = leg{restoreGuide, "Import the CA keys", ""}
	addMembers   = leg{restoreGuide, "Add the other members", "m2 m3"}
	checkCluster = leg{restoreGuide, "Check the cluster", ""}
)

// runbookPaths has the paths of the runbooks whose reader repeats commands or changes pages.
var runbookPaths = map[string][]leg{
	"operate/backup.md": {
		{page: "operate/backup.md"},
		{restoreGuide, "From an archive", ""},
		importKeys,
		{restoreGuide, "If the admin profile is lost", ""},
		addMembers,
		checkCluster,
	},
	"operate/snapshots.md": {
		{page: "operate/snapshots.md"},
		{restoreGuide, "Stop the old members", "m1 m2 m3"},
		{restoreGuide, "From a snapshot", ""},
		importKeys,
		addMembers,
		checkCluster,
	},
	"operate/upgrade.md": {
		{"operate/upgrade.md", "Hold the level", "m1 m2 m3"},
		{"operate/upgrade.md", "Upgrade", ""},
		{"operate/upgrade.md", "Check", ""},
		{"operate/upgrade.md", "Finish the upgrade", "m1 m2 m3"},
		{"operate/upgrade.md", "Check the level", ""},
	},
	"operate/recover.md": {{page: "operate/recover.md"}, addMembers, checkCluster},
	"operate/damage.md": {
		{"operate/members.md", "Replace a lost disk", ""},
		{page: "operate/damage.md"},
		addMembers,
		checkCluster,
	},
}

// readPath returns the commands that the reader of a runbook runs.
func readPath(t *testing.T, page string) []step {
	t.Helper()
	path, ok := runbookPaths[page]
	if !ok {
		return readSteps(t, page)
	}
	var steps []step
	for _, l := range path {
		hosts := strings.Split(l.repeat, " ")
		for _, host := range hosts {
			before := len(steps)
			for _, s := range readSteps(t, l.page) {
				if l.heading == "" || s.heading == l.heading {
					s.host = strings.ReplaceAll(s.host, hosts[0], host)
					s.command = strings.ReplaceAll(s.command, hosts[0], host)
					steps = append(steps, s)
				}
			}
			if len(steps) == before {
				t.Fatalf("%s has no commands under %q", l.page, l.heading)
			}
		}
	}
	return steps
}

func TestRunbookPathsOmitNoCommand(t *testing.T) {
	run := map[string]bool{}
	for page := range runbookPaths {
		for _, s := range readPath(t, page) {
			run[s.heading+s.String()] = true
		}
	}
	for _, page := range append(slices.Collect(maps.Keys(runbookPaths)), restoreGuide) {
		for _, s := range readSteps(t, page) {
			if !run[s.heading+s.String()] {
				t.Errorf("%s: no path in runbookPaths leads to %q", page, s)
			}
		}
	}
}

var runbookEvents = map[string]events{
	"operate/addresses.md": {
		"pki address": func(r *reader) { r.resolveClusterTo("10.0.0") },
		"m1$ sudo systemctl stop": func(r *reader) {
			r.Host("laptop").Await(`! muster ctl pki status | grep 'not stored' | grep -v client:admin`) // that profile is not in use
		},
		"m1$ sudo systemctl start": func(r *reader) {
			text, err := os.ReadFile("operate/addresses.md")
			if err != nil {
				r.t.Fatal(err)
			}
			settings := regexp.MustCompile("(?s)```sh\nown=.*?\n(.*?)```").FindSubmatch(text)[1]
			for i, m := range r.Members() {
				m.Addr = fmt.Sprint("10.0.5.", i+1)
				m.Run(fmt.Sprintf("ip address flush dev eth0; own=%s; ip address add $own/16 dev eth0\n%s%s", m.Addr, r.standIns(), settings))
			}
			r.resolveClusterTo("10.0.5")
		},
	},
	"operate/host-groups.md": {
		"sudo -u www-data muster": func(r *reader) { r.Host("h1").Run(nameUser("www-data")) },
	},
	"operate/members.md": {
		"m4$":       func(r *reader) { r.AddHost("m4", "10.0.0.4") },
		"--name m1": func(r *reader) { r.loseDisk("m1") },
		"--name m2": func(r *reader) {
			r.Host("m2").Kill()
			r.AddHost("m6", "10.0.0.6")
		},
	},
	"operate/recover.md": {
		"systemctl stop": func(r *reader) {
			r.loseDisk("m2")
			r.loseDisk("m3")
		},
	},
	"operate/snapshots.md": {
		"systemctl stop": func(r *reader) {
			r.Host("laptop").Run(r.standIns() + `echo 'open sesame' > passphrase
				muster ctl pki export ca.age --passphrase-file passphrase; scp backup.db ca.age passphrase m1:`)
			r.Ctl("del", "greeting")
		},
		"member list": func(r *reader) {
			r.Host("laptop").Run(`export MUSTERCTL_ENDPOINTS=https://10.0.0.3:2379
				[ "$(muster ctl get greeting --print-value-only)" = hello ]`)
		},
	},
	"operate/damage.md": {
		"member --name m1": func(r *reader) { r.moveDataAside("m1") },
		"--dry-run": func(r *reader) {
			r.Host("m2").Stop()
			r.Host("m3").Stop()
		},
		"--name m2": func(r *reader) { r.moveDataAside("m2") },
		"--name m3": func(r *reader) { r.moveDataAside("m3") },
	},
	"operate/upgrade.md": {
		"systemctl restart": func(r *reader) {
			for _, name := range []string{"m1", "m2", "m3", "h1", "h2", "b1", "laptop"} {
				r.Host(name).Install(os.Getenv(cluster.BinaryEnv))
			}
		},
	},
	"operate/backup.md": {
		// The page sets up a backup and exports the keys, so both must be due again.
		"age-keygen -o": func(r *reader) {
			r.Host("b1").Stop()
			r.Host("b1").Wipe()
			r.Host("b1").Run("hostname b2") // the earlier runner keeps its name
			r.Host("laptop").Run(`muster backup forget /mnt/prod; rm -r /mnt/prod
				muster ctl pki rotate --again --skip-lagging --grace 1s; echo 'open sesame' > passphrase`)
		},
		"del /app/mode": func(r *reader) {
			r.pasted["REVISION"] = strings.TrimSpace(r.Host("laptop").Run("muster ctl get /app/mode -w json | jq .kvs[0].mod_revision"))
		},
		"--name drill": func(r *reader) {
			r.Host("b1").Run(`[[ $(muster ctl snapshot status before.db) == *", ` + r.pasted["REVISION"] + `, "* ]]`)
			r.Host("laptop").Run(r.standIns() + "scp ca.age passphrase b1:")
		},
		"--data-dir /var/lib/muster/data": func(r *reader) {
			r.Host("b1").Run("muster ctl --profile drill/admin put greeting drill")
			r.Host("laptop").Run(`[ "$(muster ctl get greeting --print-value-only)" = hello ]; muster ctl put last write`)
			r.running.Kill()
			r.Host("b1").Await("muster backup log --from /mnt/prod --identity backup.key | grep 'put last'")
			for _, m := range r.Members() {
				m.Wipe()
			}
			r.Host("b1").Run(r.standIns() + "scp backup.key ca.age passphrase m1:")
		},
		"member list": func(r *reader) { r.Host("m1").Run(`[ "$(muster ctl get last --print-value-only)" = write ]`) },
	},
}

var (
	systemctl = regexp.MustCompile(`^sudo systemctl (start|start --no-block|stop|restart|enable --now|disable --now) muster(-agent|-backup)?$`)
	// foreground matches the commands that run until they are stopped.
	foreground = regexp.MustCompile(`muster (server|backup run) `)
	// delayed matches the commands that a reader may have to repeat: their result follows an upload,
	// a heartbeat or a program's start, or the page says to try again.
	delayed = regexp.MustCompile(`backup (status|log) |--profile drill|member remove|^dig |--endpoints muster.example|feature_level`)
)

func TestRunbooksWorkOnAUsedCluster(t *testing.T) {
	slot.Parallel(t)
	for _, page := range runbookPages {
		t.Run(filepath.Base(page), func(t *testing.T) {
			slot.Parallel(t)
			var from string
			if page == "operate/upgrade.md" {
				from = prereq.LastReleaseBinary(t)
			}
			cluster.WithProductionOf(t, from, func(p *cluster.Production) {
				r := &reader{Production: p, t: t, pasted: map[string]string{}}
				due := maps.Clone(runbookEvents[page])
				for _, s := range readPath(t, page) {
					for part, event := range due {
						if strings.Contains(s.String(), part) {
							delete(due, part)
							event(r)
						}
					}
					r.follow(s)
				}
				for part := range due {
					t.Errorf("no command contains %q", part)
				}
				p.AwaitService()
			})
		})
	}
}

func (r *reader) loseDisk(host string) {
	r.Host(host).Kill()
	r.Host(host).Run("find /var/lib/muster -mindepth 1 -delete")
}

func (r *reader) moveDataAside(host string) {
	r.Host(host).Stop()
	r.Host(host).Run("mv /var/lib/muster/data /var/lib/muster/data.old")
}

// resolveClusterTo makes the name muster.example.com lead to the first three addresses of a subnet.
func (r *reader) resolveClusterTo(subnet string) {
	for _, name := range []string{"h1", "h2", "b1", "laptop"} {
		r.Host(name).Run("printf '" + subnet + ".%s muster.example.com\\n' 1 2 3 > /etc/hosts")
	}
}

// standIns returns shell functions for the commands that need other users or a login.
func (r *reader) standIns() string {
	return fmt.Sprintf(`sudo() { if [ "$1" = -u ]; then shift 2; fi; "$@"; }
		chown() { ls "${@: -1}" > /dev/null; }
		scp() { local to=${*: -1}; cp "${@:1:$#-1}" %s/"${to%%:}"/home; }
		`, quote(r.Host("laptop").Path("..")))
}

// follow runs one command, and requires the output that the page shows.
func (r *reader) follow(s step) {
	r.t.Helper()
	h := r.Host("laptop")
	if s.host != "" {
		h = r.Host(s.host)
	}
	code := s.code()
	for word, value := range r.pasted {
		code = strings.ReplaceAll(code, word, value)
	}
	if m := systemctl.FindStringSubmatch(code); m != nil {
		switch m[1] {
		case "stop", "disable --now":
			h.Stop()
		case "start --no-block":
			h.Launch()
		case "restart":
			h.Stop()
			fallthrough
		default:
			h.Start()
		}
		return
	}
	if foreground.MatchString(code) {
		r.launch(h, code)
		return
	}

	var token string
	if i := slices.IndexFunc(s.want, tokenName.MatchString); i >= 0 {
		token, s.want[i] = s.want[i], "muster1…"
	}
	var patience time.Duration
	if delayed.MatchString(code) {
		patience = time.Minute
	}
	var got string
	err := cluster.Poll(r.t.Context(), patience, 200*time.Millisecond, func() (err error) {
		got, err = h.Try(r.standIns() + "exec 2>&1\n" + code)
		if err == nil && !regexp.MustCompile(s.outputPattern()).MatchString(got) {
			err = fmt.Errorf("%s\nprinted\n%s\nbut the page says\n%s", s, got, strings.Join(s.want, "\n"))
		}
		return err
	})
	if err != nil {
		r.t.Fatal(err)
	}
	if token != "" {
		r.pasted[token] = regexp.MustCompile(`(?m)^muster1.*`).FindString(got)
	}
}

// launch starts a command that runs until it is stopped. Later commands show whether it works.
func (r *reader) launch(h *cluster.Host, code string) {
	p, err := program.Start(program.NewOutput(), "", nil, "sh", h.Shell(), "exec env MUSTER_BACKUP_INTERVAL=200ms "+code)
	if err != nil {
		r.t.Fatal(err)
	}
	r.running = p
	r.t.Cleanup(func() {
		p.Kill()
		if r.t.Failed() {
			r.t.Logf("output of %s:\n%s", code, program.Tail(p.Log()))
		}
	})
}
