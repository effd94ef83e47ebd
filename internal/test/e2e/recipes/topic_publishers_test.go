package recipes

import (
	"errors"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/test/e2e/harness/testdata/publisher/pubload"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/recipes/topic"
	"github.com/musterhq/muster/sdk"
)

// A publishSite is a cluster with programs that publish directly, through an agent and through a proxy.
type publishSite struct {
	*harness.Cluster
	t        *testing.T
	admin    *clientv3.Client
	agent    *harness.ClientAgent
	balancer *cluster.Proxy
	loads    []*harness.PublishLoad
	restores []harness.RestorePeriod
	injected int
}

func startPublishSite(t *testing.T, env ...string) *publishSite {
	c := harness.NewCluster(t, 3)
	for _, m := range c.Members {
		m.Env = env
	}
	c.StartAll(t)
	s := &publishSite{Cluster: c, t: t, admin: harness.Connect(t, c.Endpoints()...)}
	s.agent, s.balancer = harness.StartClientAgent(t, c), cluster.StartProxy(t, c.Endpoints()[0])
	s.loads = []*harness.PublishLoad{
		harness.StartPublishLoad(t, "shared", 8, harness.SDKClient(t, nil, c.Endpoints()...)),
		harness.StartPublishLoad(t, "single", 1, harness.SDKClient(t, nil, c.Endpoints()...)),
		harness.StartPublishLoad(t, "relayed", 2, harness.SDKClient(t, nil, s.agent.Etcd)),
		harness.StartPublishLoad(t, "proxied", 2, harness.SDKClient(t, nil, s.balancer.Endpoints...)),
	}
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("last output of the agent:\n%s", harness.Tail(s.agent.Log()))
			for _, l := range s.loads {
				t.Logf("last calls of %s:\n%s", l.Name, harness.Tail(l.Out.String()))
			}
		}
	})
	return s
}

// inject injects each fault once, and then in turn until the duration has passed.
func (s *publishSite) inject(d time.Duration, faults ...func()) {
	for i, until := 0, time.Now().Add(d); i < len(faults) || time.Now().Before(until); i++ {
		faults[i%len(faults)]()
		harness.AwaitPublications(s.t, s.loads)
		s.injected++
	}
}

func (s *publishSite) anyMember() *harness.Member { return s.Members[rand.IntN(len(s.Members))] }

func (s *publishSite) kill(m *harness.Member) {
	m.Kill()
	if m != s.Members[0] { // the proxy's only member
		harness.AwaitPublications(s.t, s.loads)
	}
	m.Start(s.t)
}

func (s *publishSite) killLeader() { s.kill(s.Leader(s.t, s.admin)) }

func (s *publishSite) killMember() { s.kill(s.anyMember()) }

func (s *publishSite) freeze(m *harness.Member) {
	m.Pause(s.t)
	harness.Pause(rand.N(4 * time.Second))
	m.Resume(s.t)
}

func (s *publishSite) freezeLeader() { s.freeze(s.Leader(s.t, s.admin)) }

func (s *publishSite) freezeMember() { s.freeze(s.anyMember()) }

func (s *publishSite) killAgent() {
	s.agent.Kill()
	s.agent.Start(s.t)
}

// loseTraffic returns a fault that holds back the proxy's traffic in one direction, and then discards it.
func (s *publishSite) loseTraffic(d cluster.Direction) func() {
	return func() {
		s.balancer.Stall(d)
		harness.Pause(100 * time.Millisecond)
		s.balancer.Cut()
		s.balancer.Resume()
	}
}

// fillQuota lowers the topic's quota until each load has had calls refused.
func (s *publishSite) fillQuota() {
	endpoints := strings.Join(s.Endpoints(), ",")
	harness.MustCtl(s.t, endpoints, "quota", "set", pubload.Topic+"/", "--keys=1")
	harness.AwaitResults(s.t, s.loads, pubload.Refused)
	harness.MustCtl(s.t, endpoints, "quota", "set", pubload.Topic+"/", "--keys=100000000")
}

func (s *publishSite) restore() {
	from := time.Now().UnixNano()
	harness.RestoreCluster(s.t, s.Cluster)
	s.restores = append(s.restores, harness.RestorePeriod{From: from, To: time.Now().UnixNano()})
}

// TestPublishersUnderFaults runs competing programs, each with several callers of which some give up.
// With -recipes, a publisher of the last release takes part. The first third of the time then passes
// under a held level, with members of both releases.
func TestPublishersUnderFaults(t *testing.T) {
	slot.Parallel(t)
	var hold []string
	var old, released string
	if *recipesFor > 0 {
		hold = []string{harness.HoldAt(int(machine.Floor))}
		old, released = prereq.LastReleaseBinary(t), prereq.Released(t, "publisher")
	}
	s := startPublishSite(t, hold...)
	faults := []func(){
		s.killLeader, s.killMember, s.killAgent, s.fillQuota,
		s.loseTraffic(cluster.Responses), s.loseTraffic(cluster.Requests),
	}

	if *recipesFor > 0 {
		s.loads = append(s.loads, harness.StartReleasedLoad(t, released, s.Endpoints()...))
		faults = append(faults, s.freezeLeader, s.freezeMember)
		switchRelease := func() {
			m := s.anyMember()
			m.Program = harness.Either(m.Program == harness.Muster, old, harness.Muster)
			s.kill(m)
		}
		s.inject(*recipesFor/3, append([]func(){switchRelease}, faults...)...)
		for _, m := range s.Members {
			m.Program, m.Env = harness.Muster, nil
			s.kill(m)
		}
	}

	harness.AwaitAppends(t, s.Cluster)
	s.inject(*recipesFor*2/3, append(faults, s.restore)...)
	results := harness.CheckPublications(t, harness.SDKClient(t, nil, s.Endpoints()...), s.loads, s.restores)
	t.Logf("%d faults; calls: %v", s.injected, results)
}

// TestReleasedPublishersOnABusyTopic reports how many calls a publisher of the last release completes
// beside programs that publish without a pause. It must stay correct.
func TestReleasedPublishersOnABusyTopic(t *testing.T) {
	if *recipesFor == 0 {
		t.Skip("run by make recipes-chaos")
	}
	slot.Parallel(t)
	const period = 3 * time.Second
	released := prereq.Released(t, "publisher")
	c := harness.StartCluster(t, 3)
	loads := []*harness.PublishLoad{harness.StartReleasedLoad(t, released, c.Endpoints()...)}
	harness.AwaitPublications(t, loads)

	for _, programs := range []int{0, 1, 4, 49} {
		var topics []*topic.Topic
		for range programs {
			topics = append(topics, topic.New(harness.SDKClient(t, nil, c.Endpoints()...), pubload.Topic))
		}
		var busy sync.WaitGroup
		var published atomic.Int64
		from, until := len(loads[0].Out.String()), time.Now().Add(period)
		for _, to := range topics {
			busy.Go(func() {
				for ; time.Now().Before(until); published.Add(1) {
					if _, err := to.Publish(t.Context(), []byte("busy")); err != nil {
						t.Error(err)
						return
					}
				}
			})
		}
		harness.Pause(period)
		calls := strings.Count(loads[0].Out.String()[from:], pubload.Published)
		busy.Wait()
		t.Logf("in %v, %d new programs published %d times, and the released one %d times",
			period, programs, published.Load(), calls)
		harness.AwaitPublications(t, loads)
	}
	harness.CheckPublications(t, harness.SDKClient(t, nil, c.Endpoints()...), loads, nil)
}

func TestPublishersBehindAnAgentHaveTheirOwnPermissionsAndQuota(t *testing.T) {
	slot.Parallel(t)
	c, h := harness.StartShop(t)
	c.Run(t, "user add ann:secret", "user grant-role ann shop", "role grant-permission shop readwrite shop/ --prefix",
		"user add bob:secret", "user grant-role bob conf")
	ann, bob := harness.OpenWatchClient(t, h.Etcd, "ann", "secret"), harness.OpenWatchClient(t, h.Etcd, "bob", "secret")
	writer, reader := topic.New(ann, "shop/t"), topic.New(bob, "shop/t")

	// publish reports whether the message was published. The only other valid result is the refusal.
	publish := func(to *topic.Topic, value string, refusal error) bool {
		_, err := to.Publish(harness.Within(t, harness.WaitTimeout), []byte(value))
		if err != nil && (!errors.Is(err, refusal) || errors.Is(err, sdk.ErrUnknownOutcome)) {
			t.Errorf("the message %q: got %v, want success or %v", value, err, refusal)
		}
		return err == nil
	}
	var all sync.WaitGroup
	for value, to := range map[string]*topic.Topic{"written": writer, "forbidden": reader} {
		all.Go(func() {
			for range 20 {
				if got := publish(to, value, sdk.ErrPermissionDenied); got != (to == writer) {
					t.Errorf("the message %q was published: %v", value, got)
				}
			}
		})
	}
	all.Wait()
	harness.WantText(t, c.Ctl(t, "explain", "key", "shop/t/tail"), "by ann")

	c.Run(t, "quota set shop/t/log/ --keys 30")
	var accepted atomic.Int64
	for range 8 {
		all.Go(func() {
			for to := topic.New(ann, "shop/t"); publish(to, "written", sdk.ErrQuotaExceeded); {
				accepted.Add(1)
			}
		})
	}
	all.Wait()
	if got := accepted.Load(); got != 10 {
		t.Errorf("the quota admitted %d more messages, want 10", got)
	}
	if !publish(topic.New(ann, "shop/t", topic.WithMaxCount(30)), "written", nil) {
		t.Error("a publication that trims as much as it adds did not fit the full quota")
	}

	c.Run(t, "quota set shop/t/log/ --keys 1000")
	if !publish(writer, "written", nil) {
		t.Error("nothing was published after the quota was raised")
	}
	c.Run(t, "user revoke-role ann shop")
	if publish(writer, "forbidden", sdk.ErrPermissionDenied) {
		t.Error("a user published after losing the permission")
	}

	log := c.Ctl(t, "get", "shop/t/log/", "--prefix")
	if strings.Count(log, "written") != 31 || strings.Contains(log, "forbidden") {
		t.Errorf("the topic holds:\n%s", log)
	}
}
