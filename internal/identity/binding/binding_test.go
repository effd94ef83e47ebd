package binding

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/internal/identity/historyid"
)

// clusters maps the letters used in the tests to identities. All except 'x' and 'y' have the same
// cluster ID.
var clusters = map[rune]Identity{
	'o': {Cluster: 1, History: historyid.ID{Lineage: 1, History: 1}}, // the original
	'r': {Cluster: 1, History: historyid.ID{Lineage: 1, History: 2}}, // a restore of the original
	'n': {Cluster: 1, History: historyid.ID{Lineage: 2, History: 3}}, // a new bootstrap
	'p': {Cluster: 1, History: historyid.ID{Lineage: 3, History: 4}}, // a restore of a backup without a lineage
	'u': {Cluster: 1},                                                // a member that reports no history ID
	// 'e' is a member that has caught up and still has no history ID.
	'e': {Cluster: 1},
	'x': {Cluster: 2}, // clusters of etcd
	'y': {Cluster: 3},
}

// network is a fake Conn whose endpoints are named "a", "b", "c" and so on.
type network struct {
	b *Binding

	mu     sync.Mutex
	layout string
	probes int
}

// set configures how the endpoints respond. layout has one character per endpoint: a cluster's
// letter (upper case if its member has no leader), '-' for no response, '~' for a frozen member, or
// ' ' if the endpoint is not configured.
func (n *network) set(layout string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.layout = layout
}

func (n *network) Binding() *Binding { return n.b }

func (n *network) Endpoints() (endpoints []string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for i, c := range n.layout {
		if c != ' ' {
			endpoints = append(endpoints, string(rune('a'+i)))
		}
	}
	return endpoints
}

func (n *network) Probe(ctx context.Context, endpoint string) Answer {
	n.mu.Lock()
	c := rune(n.layout[endpoint[0]-'a'])
	n.probes++
	n.mu.Unlock()
	if c == '~' {
		<-ctx.Done()
	}
	a := Answer{Identity: clusters[c|0x20], HasLeader: c >= 'a', NoHistory: c == 'e'}
	if c == 'p' {
		a.Revision = 3e12
	}
	return a
}

// call passes the identity of the member at an endpoint to the binding, as a client does when it
// receives a response.
func (n *network) call(t *testing.T, endpoint string) error {
	t.Helper()
	_, err := n.b.Check(t.Context(), n, endpoint, n.Probe(t.Context(), endpoint).Identity)
	return err
}

// callAll calls every endpoint that answers, in reverse order.
func (n *network) callAll(t *testing.T) {
	t.Helper()
	for i := len(n.layout) - 1; i >= 0; i-- {
		if clusters[rune(n.layout[i])|0x20].Known() {
			_ = n.call(t, string(rune('a'+i)))
		}
	}
}

func TestStrictDecisions(t *testing.T) {
	for name, c := range map[string]struct {
		layouts []string
		want    rune
	}{
		"first start prefers the majority":          {[]string{"oon"}, 'o'},
		"first start with the stranger first":       {[]string{"noo"}, 'o'},
		"first start with a tie":                    {[]string{"on"}, 'o'},
		"first start with one member up":            {[]string{"-~o"}, 'o'},
		"first start with etcd":                     {[]string{"xxy"}, 'x'},
		"stranger while the member restarts":        {[]string{"o-", "-n"}, 'o'},
		"stranger while the member is frozen":       {[]string{"o-", "~n"}, 'o'},
		"rejections at most endpoints":              {[]string{"o", "o--", "onn"}, 'o'},
		"first start with a minority":               {[]string{"--n", "oon"}, 'o'},
		"provisional choice and another minority":   {[]string{"--o", "n--", "n-o"}, 'o'},
		"provisional choice that was confirmed":     {[]string{"o----", "ooo--", "o-nnn"}, 'o'},
		"rollback":                                  {[]string{"ooo", "-ee"}, 'e'},
		"rollback of a minority":                    {[]string{"ooo", "--e"}, 'o'},
		"rollback while an old member is left":      {[]string{"ooo", "Oee"}, 'o'},
		"members that are starting":                 {[]string{"ooo", "uuu"}, 'o'},
		"proxies that drop the ID":                  {[]string{"eee", "oee", "-ee"}, 'o'},
		"restore drill at an unknown endpoint":      {[]string{"o-", "-r"}, 'o'},
		"restore drill at a known endpoint":         {[]string{"ooo", "oor", "--r"}, 'o'},
		"restore while an old member is left":       {[]string{"ooo", "Orr"}, 'o'},
		"restore after the last old member stopped": {[]string{"ooo", "O-r", "--r"}, 'r'},
		"old backup at a known endpoint":            {[]string{"ooo", "--p"}, 'p'},
		"old backup at an unknown endpoint":         {[]string{"oo-", "--p"}, 'o'},
		"old backup while an old member is left":    {[]string{"ooo", "O-p"}, 'o'},
		"old backup in a drill":                     {[]string{"ooo", "oop", "--p"}, 'o'},
		"restore of one member":                     {[]string{"ooo", "--r"}, 'r'},
		"restore of a lone member":                  {[]string{"o", "r"}, 'r'},
		"bootstrap of a lone member":                {[]string{"o", "n"}, 'n'},
		"bootstrap of a majority":                   {[]string{"ooo", "-nn"}, 'n'},
		"bootstrap one member at a time":            {[]string{"ooo", "oon", "Onn", "nnn"}, 'n'},
		"bootstrap beside a member still starting":  {[]string{"ooo", "unn"}, 'n'},
		"bootstrap of a minority":                   {[]string{"ooo", "--n"}, 'o'},
		"bootstrap of half":                         {[]string{"oo", "-n"}, 'o'},
		"a starting stranger does not become known": {[]string{"o", "ouu", "-nn"}, 'o'},
		"etcd, stranger":                            {[]string{"x-", "-y"}, 'x'},
		"etcd, minority":                            {[]string{"xxx", "--y"}, 'x'},
		"etcd, majority":                            {[]string{"xxx", "-yy"}, 'y'},
		"etcd, the old one is left":                 {[]string{"xxx", "Xyy"}, 'x'},
		"endpoints replaced":                        {[]string{"o", " n"}, 'n'},
		"wrong endpoint added":                      {[]string{"o", "-n"}, 'o'},
		"wrong endpoints added, cluster seen since": {[]string{"o", "o--", "-nn"}, 'o'},
		"endpoints replaced, one is wrong":          {[]string{"o", " --n"}, 'o'},
	} {
		for _, restart := range []bool{false, true} {
			t.Run(name, func(t *testing.T) {
				cfg := Config{Policy: Strict}
				if restart {
					cfg.File = filepath.Join(t.TempDir(), "cluster")
				}
				synctest.Test(t, func(t *testing.T) {
					n := &network{b: New(cfg)}
					var before *Epoch
					for _, layout := range c.layouts {
						if restart {
							n.b = New(cfg)
						}
						n.set(layout)
						before = n.b.Current()
						n.callAll(t)
						time.Sleep(2 * SuccessorDelay) // the decision must not change with time
						n.callAll(t)
					}
					got := n.b.Current().Identity
					if got != clusters[c.want] {
						t.Errorf("restart %v: bound to %v, want %v", restart, got, clusters[c.want])
					}
					if ended := before.Replaced() != nil; ended == got.Extends(before.Identity) {
						t.Errorf("restart %v: from %v to %v, the epoch ended: %v", restart, before, got, ended)
					}
				})
			})
		}
	}
}

func TestLearningTheHistoryEndsNothing(t *testing.T) {
	n := &network{b: New(Config{Policy: Strict}), layout: "u"}
	n.callAll(t)
	first := n.b.Current()
	for _, layout := range []string{"o", "u"} {
		n.set(layout)
		if err := n.call(t, "a"); err != nil || first.Replaced() != nil || n.b.Current().ID != clusters['o'].History.String() {
			t.Fatalf("%s: got %v, epoch %+v", layout, err, n.b.Current())
		}
	}
	n.set("n")
	n.callAll(t)
	if err := context.Cause(first.Context()); !errors.Is(err, ErrSessionLost) || !errors.Is(err, ErrOtherCluster) {
		t.Errorf("the first epoch ended with %v", err)
	}
}

func TestRejectionsShareASurvey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := &network{b: New(Config{Policy: Strict}), layout: "o-"}
		n.callAll(t)
		n.set("~n")
		start := time.Now()
		var calls sync.WaitGroup
		for range 100 {
			calls.Go(func() {
				if err := n.call(t, "b"); !errors.Is(err, ErrOtherCluster) {
					t.Errorf("got %v", err)
				}
			})
		}
		calls.Wait()
		if took := time.Since(start); took != surveyTimeout {
			t.Errorf("the calls took %v, want one survey", took)
		}
	})
}

func TestMonitorFindsMembersAndOtherClusters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := &network{b: New(Config{Policy: Strict}), layout: "o---"}
		go n.b.Monitor(t.Context(), n)
		pass := func(layout string, d time.Duration) Status {
			n.set(layout)
			time.Sleep(d + time.Second)
			synctest.Wait()
			return n.b.Status(n)
		}
		pass("o---", time.Minute)
		if n.probes != 0 {
			t.Fatalf("%d probes before any call", n.probes)
		}
		n.callAll(t)
		if s := pass("ooon", unknownInterval); len(s.Strangers) != 1 || s.Strangers["d"].Seen != clusters['n'] {
			t.Errorf("rejections: %v", s.Strangers)
		}
		if s := pass("ooo-", rejectedInterval); len(s.Strangers) != 0 {
			t.Errorf("a rejection is still reported after its cluster has gone: %v", s.Strangers)
		}
		if s := pass("n---", knownInterval); s.Bound != clusters['o'] || s.Strangers["a"] == nil {
			t.Errorf("one of three members was replaced: %+v", s)
		}
		if s := pass("nnn-", rejectedInterval); s.Bound != clusters['n'] || len(s.Strangers) != 0 {
			t.Errorf("all members were replaced: %+v", s)
		}
	})
}

func TestAccept(t *testing.T) {
	cfg := Config{Policy: Strict, File: filepath.Join(t.TempDir(), "cluster")}
	n := &network{b: New(cfg), layout: "on-"}
	n.callAll(t)
	first := n.b.Current()
	for endpoint, want := range map[string]string{"c": "does not answer", "z": "not one of the endpoints"} {
		if _, _, err := n.b.Accept(t.Context(), n, endpoint); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", endpoint, err, want)
		}
	}
	if before, after, err := n.b.Accept(t.Context(), n, "a"); err != nil || before != after || first.Replaced() != nil {
		t.Errorf("accepting the bound cluster: %v, %v, %v", before, after, err)
	}
	if _, after, err := n.b.Accept(t.Context(), n, "b"); err != nil || after != clusters['n'] || first.Replaced() == nil {
		t.Errorf("accepting the other cluster: %v, %v", after, err)
	}
	n.b = New(cfg)
	if err := n.call(t, "a"); !errors.Is(err, ErrOtherCluster) {
		t.Errorf("after a restart, the former cluster gives %v", err)
	}
}

func TestUnusableFileIsReportedAndReplaced(t *testing.T) {
	for _, content := range []string{"", "\x00\x00", `{"binding":1}`, `{"binding":2,"cluster":"7"}`, `{"binding":1,"cluster":"7","history":"?"}`} {
		cfg := Config{Policy: Strict, File: filepath.Join(t.TempDir(), "cluster")}
		if err := os.WriteFile(cfg.File, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
		n := &network{b: New(cfg), layout: "o"}
		if err := n.call(t, "a"); err != nil || len(n.b.Status(n).FileErrors) != 1 || New(cfg).Current().Identity != clusters['o'] {
			t.Errorf("%q: got %v, %+v", content, err, n.b.Status(n))
		}
		if err := os.Remove(cfg.File + ".unusable"); err != nil || len(n.b.Status(n).FileErrors) != 0 {
			t.Errorf("%q: after deleting it: %v, %+v", content, err, n.b.Status(n))
		}
	}
}

func TestUnwritableFileIsReportedAndRetried(t *testing.T) {
	cfg := Config{Policy: Strict, File: filepath.Join(t.TempDir(), "missing", "cluster")}
	synctest.Test(t, func(t *testing.T) {
		n := &network{b: New(cfg), layout: "o"}
		go n.b.Monitor(t.Context(), n)
		err := n.call(t, "a")
		time.Sleep(time.Minute)
		if err != nil || len(n.b.Status(n).FileErrors) != 1 {
			t.Fatalf("got %v, %+v", err, n.b.Status(n))
		}
		if err := os.Mkdir(filepath.Dir(cfg.File), 0o700); err != nil {
			t.Fatal(err)
		}
		time.Sleep(2 * time.Second)
		if s := n.b.Status(n); len(s.FileErrors) != 0 || New(cfg).Current().Identity != clusters['o'] {
			t.Errorf("with a directory: %+v", s)
		}
	})
}

func TestMonitorBacksOffFromAMemberThatDoesNotRespond(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := &network{b: New(Config{Policy: Strict}), layout: "oo~"}
		if err := n.call(t, "a"); err != nil {
			t.Fatal(err)
		}
		go n.b.Monitor(t.Context(), n)
		time.Sleep(3 * time.Minute)
		synctest.Wait()
		if n.probes > 15 {
			t.Errorf("%d probes in three minutes", n.probes)
		}
		n.set("oon")
		time.Sleep(slowInterval + 2*time.Second)
		synctest.Wait()
		if s := n.b.Status(n); s.Strangers["c"] == nil {
			t.Errorf("the endpoint was not probed again: %+v", s)
		}
	})
}
