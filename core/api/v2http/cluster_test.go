package v2http_test

import (
	"encoding/json"
	"net/http"
	"strings"
	"sync"
	"testing"

	"github.com/musterhq/muster/core/api/v2http"
	"github.com/musterhq/muster/sdk/mustertest"
)

// addedID is the ID of the member that was added in the recorded etcd session.
const addedID = "ba001d122a585580"

// TestThreeMembersMatchEtcd replays recorded requests to a leader, to a follower, and to the leader
// after it has lost its quorum.
func TestThreeMembersMatchEtcd(t *testing.T) {
	t.Parallel()
	cluster := mustertest.Start(t, 3)
	members, leader := connect(t, cluster)
	roles := map[string]*replay{}
	for who, m := range map[string]*member{"leader": members[leader], "follower": members[(leader+1)%3]} {
		r := &replay{member: m, t: t}
		r.ours.first = index(t, m.do(t, exchange{Method: "GET", Path: "/v2/keys"}))
		// In the recorded etcd session, membership changes used up indexes, so its indexes have a
		// gap.
		r.etcds = indices{first: 7, skipped: []gap{{after: 8, n: 4}}}
		roles[who] = r
	}
	added := ""
	steps := recorded(t, "testdata/etcd-3.4.23-cluster.jsonl")
	for i, x := range steps {
		if x.Stop {
			cluster.Kill((leader + 1) % 3)
			cluster.Kill((leader + 2) % 3)
			steps = steps[i+1:]
			break
		}
		x.Path, x.Body = strings.Replace(x.Path, addedID, added, 1), strings.Replace(x.Body, "removed: "+addedID, "removed: "+added, 1)
		r := roles[x.Member]
		a := r.await(t, x)
		r.compare(a)
		if x.Method == http.MethodPost && a.status == http.StatusCreated {
			var m v2http.Member
			if err := json.Unmarshal(a.body.Bytes(), &m); err != nil {
				t.Fatal(err)
			}
			added = m.ID
		}
	}
	// Without a quorum some responses take seconds, so send all requests concurrently.
	alone := roles["leader"]
	alone.await(t, exchange{Method: "GET", Path: "/v2/members/leader", Status: http.StatusServiceUnavailable, Await: true}).read()
	var asked sync.WaitGroup // used instead of t.Parallel, which is limited to GOMAXPROCS
	for _, x := range steps {
		if x.Method == http.MethodPut {
			// Unlike etcd, Muster says that a write which it has never proposed had no effect.
			x.Body = strings.Replace(x.Body, "request timed out", "no leader", 1)
		}
		asked.Go(func() {
			t.Run(x.ID, func(t *testing.T) {
				r := *alone
				r.t = t
				r.compare(r.do(t, x))
			})
		})
	}
	asked.Wait()
}

// connect returns the cluster's members and the index of the leader.
func connect(t *testing.T, cluster *mustertest.Cluster) (members []*member, leader int) {
	t.Helper()
	for i, url := range cluster.Endpoints() {
		m := &member{url: url, http: &http.Client{Transport: &http.Transport{}}}
		t.Cleanup(m.http.CloseIdleConnections)
		members = append(members, m)
		a := m.do(t, exchange{Method: "GET", Path: "/v2/stats/leader"})
		a.read()
		if a.status == http.StatusOK {
			leader = i
		}
	}
	return members, leader
}
