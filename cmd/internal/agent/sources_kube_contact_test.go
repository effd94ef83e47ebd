package agent

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"

	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/sdk"
)

func TestFirstContactNeedsAnAuthenticatedAnswer(t *testing.T) {
	for _, c := range []struct {
		name, endpoint, user, password string
		ready                          bool
	}{
		{"reader", "member:1", "reader", membertest.Password, true},
		{"no right to the host record", "member:1", "other", membertest.Password, true},
		{"wrong endpoint", "member:2", "reader", membertest.Password, false},
		{"wrong password", "member:1", "reader", "wrong", false},
		{"no user", "member:1", "", "", false},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				m, network := membertest.Open(t), new(membertest.Network)
				network.Set("member:1", m)
				membertest.Grant(t, m.EnableAuth(t, "reader", "other"), "reader", authpb.Permission_READ, "/muster/")
				client, err := sdk.Open(t.Context(), sdk.Config{
					Endpoints: []string{c.endpoint}, Dial: network.Dial, Username: c.user, Password: c.password,
				})
				if err != nil {
					t.Fatal(err)
				}
				defer client.Close()

				var contact firstContact
				var before, after partStatus
				contact.addTo(&before)
				ctx, cancel := context.WithTimeout(t.Context(), contactTimeout+time.Second)
				defer cancel()
				contact.await(ctx, client, "n1")
				contact.addTo(&after)

				explained := strings.Contains(strings.Join(after.Problems, ""), "has not answered")
				if before.Unready == "" || (after.Unready == "") != c.ready || explained == c.ready {
					t.Errorf("got %+v and then %+v; want unready, and then ready %t", before, after, c.ready)
				}
			})
		})
	}
}

func TestFirstContactIgnoresAnotherCluster(t *testing.T) {
	f := newFixture(t)
	own := f.endpoint
	other, _ := startOtherCluster(f)
	answers := func(endpoints string, timeout time.Duration) bool {
		f.endpoint = endpoints
		f.start("")
		ctx, cancel := context.WithTimeout(f.ctx, timeout)
		defer cancel()
		var contact firstContact
		contact.await(ctx, f.agent.client, "n1")
		return contact.made.Load()
	}

	if !answers(own, time.Minute) {
		t.Fatal("the agent's cluster did not count")
	}
	f.awaitReady()
	if !answers(other+","+own, time.Minute) {
		t.Error("the agent's cluster did not count beside another")
	}
	f.stopMember()
	if answers(other+","+own, 500*time.Millisecond) {
		t.Error("another cluster counted")
	}
}
