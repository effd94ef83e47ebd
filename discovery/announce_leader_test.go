package discovery_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/recipes/election"
	"github.com/musterhq/muster/sdk"
)

func openSession(t *testing.T, c *sdk.Client, ttl time.Duration) *sdk.Session {
	t.Helper()
	s := must.Have(sdk.NewSession(t.Context(), c, sdk.WithTTL(ttl)))(t)
	t.Cleanup(func() { s.Close(t.Context()) })
	return s
}

func campaign(t *testing.T, s *sdk.Session, name string) *election.Leadership {
	t.Helper()
	return must.Have(election.New(s, name).Campaign(t.Context(), nil))(t)
}

func announceLeader(t *testing.T, l *election.Leadership, in discovery.Instance) *discovery.Announcement {
	t.Helper()
	a := must.Have(discovery.AnnounceLeader(t.Context(), l, in))(t)
	t.Cleanup(func() { a.Close(t.Context()) })
	return a
}

// candidate returns the instance of the nth candidate, which has the address 10.0.0.n.
func candidate(svc string, n int) discovery.Instance {
	endpoint := discovery.Endpoint{Addr: fmt.Sprint("10.0.0.", n), Port: 80}
	return discovery.Instance{ID: fmt.Sprint("c", n), Svc: svc, Endpoints: []discovery.Endpoint{endpoint}}
}

// lead campaigns in the election of the service's name, and registers the instance while it leads.
func lead(ctx context.Context, c *sdk.Client, in discovery.Instance, ttl time.Duration) error {
	return election.Run(ctx, c, in.Svc, nil, func(ctx context.Context, l *election.Leadership) error {
		a, err := discovery.AnnounceLeader(ctx, l, in)
		if err != nil {
			return err
		}
		<-ctx.Done()
		return a.Close(ctx)
	}, election.WithTTL(ttl))
}

// A succession is a service whose second candidate takes over from the first.
type succession struct {
	*testing.T
	server *cluster.Server
	client *sdk.Client
	svc    string
}

// resolve returns the addresses that DNS lists, and fails the test if there are several.
func (s succession) resolve() (string, error) {
	reply, err := dns.Exchange(new(dns.Msg).SetQuestion(s.svc+".svc.muster.internal.", dns.TypeA), s.server.DNS)
	if err != nil || len(reply.Answer) == 0 {
		return "", err
	}
	if len(reply.Answer) > 1 {
		s.Errorf("DNS lists %v", reply.Answer)
	}
	return reply.Answer[0].(*dns.A).A.String(), nil
}

func (s succession) await(addr string) {
	s.Helper()
	cluster.Eventually(s, 30*time.Second, 5*time.Millisecond, fmt.Sprintf("DNS lists %q", addr), func() bool {
		got, err := s.resolve()
		return err == nil && got == addr
	})
}

// startSecond waits until DNS lists the first candidate, and queues the second behind it.
func (s succession) startSecond() {
	s.await("10.0.0.1")
	var running sync.WaitGroup
	running.Go(func() { lead(s.Context(), s.client, candidate(s.svc, 2), time.Minute) })
	s.Cleanup(running.Wait)
	cluster.Eventually(s, 30*time.Second, 5*time.Millisecond, "the second candidate waits", func() bool {
		return must.Have(s.client.Get(s.Context(), s.svc+"/", sdk.WithPrefix()))(s.T).Count == 2
	})
}

// startHere starts both candidates in this process.
func (s succession) startHere() (*sdk.Session, *election.Leadership, *discovery.Announcement) {
	session := openSession(s.T, s.client, time.Minute)
	l := campaign(s.T, session, s.svc)
	a := announceLeader(s.T, l, candidate(s.svc, 1))
	s.startSecond()
	return session, l, a
}

// leaderEnv makes the test binary a candidate. Its value is "ENDPOINT SERVICE TTL".
const leaderEnv = "MUSTERTEST_LEADER"

// startProcess starts both candidates, the first in a process of its own.
func (s succession) startProcess(ttl time.Duration) *cluster.Daemon {
	d := cluster.NewDaemon(s.svc)
	d.Env = append(os.Environ(), fmt.Sprintf("%s=%s %s %v", leaderEnv, s.server.Client, s.svc, ttl))
	if err := d.Exec(os.Args[0], "-test.run=^TestDNSNeverListsTwoLeaders$"); err != nil {
		s.Fatal(err)
	}
	s.Cleanup(d.Kill)
	s.startSecond()
	return d
}

// checkHistory fails the test if any revision after the given one has two instances. DNS serves only
// such revisions, but a query can miss one.
func (s succession) checkHistory(after int64) {
	prefix := strings.TrimSuffix(discovery.Ref{NS: "default", Svc: s.svc, ID: "x"}.InstanceKey(), "x")
	last := must.Have(s.client.Get(s.Context(), prefix))(s.T).Header.Revision
	for rev := after + 1; rev <= last; rev++ {
		if r := must.Have(s.client.Get(s.Context(), prefix, sdk.WithPrefix(), sdk.WithRev(rev)))(s.T); r.Count > 1 {
			s.Errorf("revision %d has %d instances", rev, r.Count)
		}
	}
}

func TestDNSNeverListsTwoLeaders(t *testing.T) {
	if args := strings.Fields(os.Getenv(leaderEnv)); len(args) > 0 {
		c := must.Have(sdk.Open(t.Context(), sdk.Config{Endpoints: args[:1]}))(t)
		t.Fatal(lead(t.Context(), c, candidate(args[1], 1), must.Have(time.ParseDuration(args[2]))(t)))
	}
	slot.Parallel(t)

	addr := cluster.FreeAddr(t)
	server := cluster.Start(t, 1, "--dns-listen="+addr).Members[0]
	server.DNS = addr
	c := must.Have(sdk.Open(t.Context(), sdk.Config{Endpoints: []string{server.Client}}))(t)
	t.Cleanup(func() { c.Close() })

	// thaw resumes a frozen former leader, and waits until it campaigns again.
	thaw := func(s succession, d *cluster.Daemon) {
		s.await("10.0.0.2")
		d.Resume(s)
		cluster.Eventually(s, 30*time.Second, 5*time.Millisecond, "the former leader waits", func() bool {
			s.resolve()
			return must.Have(c.Get(s.Context(), s.svc+"/", sdk.WithPrefix()))(s.T).Count == 2
		})
	}
	for svc, depose := range map[string]func(succession){
		"resigned": func(s succession) {
			_, l, _ := s.startHere()
			if err := l.Resign(s.Context()); err != nil {
				s.Fatal(err)
			}
		},
		"session-lost": func(s succession) {
			session, _, _ := s.startHere()
			if err := c.Revoke(s.Context(), session.Lease()); err != nil {
				s.Fatal(err)
			}
		},
		"closed": func(s succession) {
			session, l, a := s.startHere()
			if err := errors.Join(a.Close(s.Context()), a.Close(s.Context())); err != nil {
				s.Fatal(err)
			}
			s.await("")
			if err := errors.Join(session.Err(), l.Verify(s.Context())); err != nil {
				s.Fatalf("closing the registration ended the leadership: %v", err)
			}
			announceLeader(s.T, l, candidate(s.svc, 1))
			s.await("10.0.0.1")
			l.Resign(s.Context())
		},
		"killed": func(s succession) { s.startProcess(2 * time.Second).Kill() },
		"frozen": func(s succession) {
			d := s.startProcess(2 * time.Second)
			d.Pause(s)
			thaw(s, d)
		},
		"frozen-and-deposed": func(s succession) {
			d := s.startProcess(time.Hour)
			d.Pause(s)
			oldest := sdk.WithSort(sdk.SortByCreate, sdk.Ascending)
			kv, _ := must.Have(c.Get(s.Context(), s.svc+"/", sdk.WithPrefix(), oldest))(s.T).First()
			must.Have(c.Delete(s.Context(), kv.Key))(s.T)
			thaw(s, d)
		},
	} {
		t.Run(svc, func(t *testing.T) {
			slot.Parallel(t)
			s := succession{t, server, c, svc}
			before := must.Have(c.Get(t.Context(), svc))(t).Header.Revision
			depose(s)
			s.await("10.0.0.2")
			s.checkHistory(before)
		})
	}
}

func wantInstances(t *testing.T, c *sdk.Client, want ...string) {
	t.Helper()
	records, _, err := registry.New(registry.Config{Store: c}).List(t.Context(), "", "")
	var got []string
	for _, rec := range records {
		got = append(got, rec.Ref.ID)
	}
	if err != nil || !slices.Equal(got, want) {
		t.Fatalf("got the instances %q, %v; want %q", got, err, want)
	}
}

func TestLeaderInstanceEndsWithoutASuccessorAndSparesOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := membertest.Open(t).Client(t)
		s := openSession(t, c, time.Minute)
		announce(t, c, candidate("db", 1))
		announceLeader(t, campaign(t, s, "shard/a"), candidate("db", 2))
		l := campaign(t, s, "shard/b")
		a := announceLeader(t, l, candidate("db", 3))
		announceLeader(t, l, candidate("db", 4))
		must.Have(c.Delete(t.Context(), a.Ref().InstanceKey()))(t)
		time.Sleep(time.Second)
		wantInstances(t, c, "c1", "c2", "c3", "c4")

		l.Resign(t.Context())
		time.Sleep(time.Second)
		_, again := discovery.AnnounceLeader(t.Context(), l, candidate("db", 3))
		for _, err := range []error{again, a.Drain(t.Context())} {
			if !errors.Is(err, election.ErrNotLeader) {
				t.Errorf("got %v; want ErrNotLeader", err)
			}
		}
		wantInstances(t, c, "c1", "c2")
	})
}

func TestDeposedLeaderCannotRegisterBeforeItNotices(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := membertest.Open(t).Client(t)
		s := openSession(t, c, time.Minute)
		former := campaign(t, s, "db")
		must.Have(c.Delete(t.Context(), former.Key()))(t)
		announceLeader(t, campaign(t, s, "db"), candidate("db", 2))

		_, err := discovery.AnnounceLeader(t.Context(), former, candidate("db", 1))
		if !errors.Is(err, election.ErrNotLeader) {
			t.Errorf("got %v; want ErrNotLeader", err)
		}
		wantInstances(t, c, "c2")
	})
}

func TestLeaderWaitsForAPredecessorThatItMayNotDelete(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := membertest.Open(t)
		var denied atomic.Bool
		c := openFaulty(t, m, time.Hour, map[string]fault{"Txn": func(_ context.Context, send func() error) error {
			if denied.Load() {
				return rpctypes.ErrGRPCPermissionDenied
			}
			return send()
		}})
		var network membertest.Network
		network.Set("m:1", m)
		remote := must.Have(sdk.Open(t.Context(), sdk.Config{Endpoints: []string{"m:1"}, Dial: network.Dial}))(t)
		t.Cleanup(func() { remote.Close() })
		former := campaign(t, openSession(t, remote, time.Minute), "db")
		announceLeader(t, former, candidate("db", 1))
		network.Set("m:1", nil)
		must.Have(c.Delete(t.Context(), former.Key()))(t)
		l := campaign(t, openSession(t, c, time.Minute), "db")

		denied.Store(true)
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		if _, err := discovery.AnnounceLeader(ctx, l, candidate("db", 2)); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("got %v; want it to wait", err)
		}
		wantInstances(t, c, "c1")
		network.Set("m:1", m)
		time.Sleep(10 * time.Second)
		wantInstances(t, c)
		denied.Store(false)
	})
}

func TestLeaderInstanceClosedInAnOutageIsRemovedAfterwards(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := membertest.Open(t)
		var network membertest.Network
		network.Set("m:1", m)
		c := must.Have(sdk.Open(t.Context(), sdk.Config{Endpoints: []string{"m:1"}, Dial: network.Dial}))(t)
		t.Cleanup(func() { c.Close() })
		l := campaign(t, openSession(t, c, time.Hour), "db")
		a := announceLeader(t, l, candidate("db", 1))

		network.Set("m:1", nil)
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		defer cancel()
		if err := a.Close(ctx); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("got %v; want the context's error", err)
		}
		time.Sleep(time.Minute)
		network.Set("m:1", m)
		time.Sleep(10 * time.Second)
		wantInstances(t, c)
		if err := errors.Join(a.Close(t.Context()), l.Verify(t.Context())); err != nil {
			t.Error(err)
		}
	})
}
