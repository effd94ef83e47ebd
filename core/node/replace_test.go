package node

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/core/node/join"
	"github.com/musterhq/muster/core/transport"
)

// newSelfJoiner returns an unopened member that adds itself through via.
func newSelfJoiner(t *testing.T, name string, via *member) *member {
	t.Helper()
	j := newJoiner(t, name, via)
	j.cfg.Join, j.cfg.JoinPeers = false, []string{via.url()}
	j.cfg.InitialCluster = map[string][]string{name: {j.url()}}
	return j
}

func TestTwoDeadMembersOfFiveAreReplacedAtNewAddresses(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ms := newClusterOn(t, 5, func(c *Config) { c.Admits, c.HealthInterval = true, time.Second })
		leader := leaderOf(t, ms...)
		via, dead := others(ms, leader)[0], []*member{leader, others(ms, leader)[1]}
		for _, m := range dead {
			m.kill(t)
		}
		for _, m := range dead {
			j := newSelfJoiner(t, m.cfg.Name, via)
			j.open(t)
			j.ready(t)
			if v := j.View(); len(v.Members) != 5 || len(v.ConfState.GetVoters()) != 5 {
				t.Fatalf("after replacing %s, the members are %+v", m.cfg.Name, v.Members)
			}
			m.restart(t)
			m.endsRemoved(t)
		}
	})
}

func TestMemberThatTheLeaderHearsIsNotReplaced(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var hidden string // a URL that answers no query, as in a partial partition
		ms := newClusterOn(t, 3, func(c *Config) {
			c.Admits, c.HealthInterval = true, time.Second
			c.Ask = func(ctx context.Context, url string) ([]byte, error) {
				if url == hidden {
					return nil, errors.New("unreachable")
				}
				return transport.FetchInfo(ctx, url, dial)
			}
		})
		live := others(ms, leaderOf(t, ms...))[0]
		request, urls := join.Request{Name: live.cfg.Name, Visitor: "copy"}, []string{"http://" + newAddress()}
		for _, via := range ms {
			if err := via.admit(t.Context(), urls, request); !errors.Is(err, join.ErrNameTaken) {
				t.Errorf("through %s: %v, want ErrNameTaken", via.cfg.Name, err)
			}
		}
		hidden = live.url()
		for _, via := range others(ms, live) {
			if err := via.admit(t.Context(), urls, request); err == nil || !strings.Contains(err.Error(), "may still be running") {
				t.Errorf("through %s, which cannot query the member: %v", via.cfg.Name, err)
			}
		}
	})
}

func TestJoinerThatWaitsForADeadMemberSaysHowToRemoveIt(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ms := newClusterOn(t, 3, func(c *Config) { c.Admits = true })
		dead := others(ms, leaderOf(t, ms...))[0]
		want := "`muster ctl member remove " + formatID(dead.ID()) + "`"
		dead.kill(t)
		j := newSelfJoiner(t, "j", leaderOf(t, ms...))
		j.cfg.SeekOnce = true
		<-time.After(time.Second) // virtual time, in which the leader misses the member
		if _, err := Open(t.Context(), j.cfg); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%v, want an error with %s", err, want)
		}
	})
}
