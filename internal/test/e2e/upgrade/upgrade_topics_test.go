package e2e

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/test/e2e/testdata/publisher/pubload"
	"github.com/musterhq/muster/sdk"
)

// startPublishers starts a publisher that talks to the members, and one for the agent of each release.
// A long run adds a publisher of the earlier release.
func (u *upgrade) startPublishers(t *testing.T) {
	t.Helper()
	if *upgradeTime != 0 {
		u.publishers = append(u.publishers, startReleasedLoad(t, buildAgainstRelease(t, "publisher"), u.Endpoints()...))
	}
	u.publishers = append(u.publishers, startPublishLoad(t, "direct", 2, sdkClient(t, nil, u.Endpoints()...)))
	for _, a := range u.agents {
		u.publishers = append(u.publishers, startPublishLoad(t, a.node, 1, sdkClient(t, nil, a.etcd)))
	}
}

// markStarving notes whether the level may rise. Publishers and agents of the earlier release cannot
// use the append command, so the upgrade guide holds the level for their sake.
func (u *upgrade) markStarving() {
	if slices.ContainsFunc(u.Members, func(m *Member) bool { return m.Program != muster || m.Env != nil }) {
		return
	}
	for _, l := range u.publishers {
		l.mayStarve = l.name == releasedLoad || l.name == u.agents[1].node
	}
}

// checkPublishers stops the publishers and checks their calls. The earlier release must be able to read
// and trim the topic.
func (u *upgrade) checkPublishers(t *testing.T) {
	t.Helper()
	if *upgradeTime != 0 {
		awaitAppends(t, u.Cluster)
	}
	client := sdkClient(t, nil, u.Endpoints()...)
	t.Logf("calls of publishers: %v", checkPublications(t, client, u.publishers, nil))

	oldCtl := func(args ...string) string {
		r := runProgram(t, nil, "", u.old, append([]string{"ctl", "--endpoints", u.Members[0].Client}, args...)...)
		if r.code != 0 {
			t.Fatalf("the old muster ctl %v: %s", args, r.stderr)
		}
		return r.stdout
	}
	mustCtl(t, u.Members[0].Client, "topic", "publish", pubload.Topic, "last")
	log := must[sdk.GetResult](t)(client.Get(within(t, waitTimeout), pubload.Topic+"/log/", sdk.WithPrefix())).KVs
	var want strings.Builder
	for _, kv := range log {
		fmt.Fprintf(&want, "%s\n", kv.Value)
	}
	got := oldCtl("topic", "subscribe", pubload.Topic, "--from=oldest", fmt.Sprint("--count=", len(log)))
	if got != want.String() {
		t.Errorf("the old subscriber's output ends with:\n%s\nwant:\n%s", tail(got), tail(want.String()))
	}
	oldCtl("topic", "trim", pubload.Topic, "--keep=1")
	if got := oldCtl("get", pubload.Topic+"/log/", "--prefix", "--print-value-only"); got != "last\n" {
		t.Errorf("after the old release has trimmed it, the topic ends with:\n%s", tail(got))
	}
}
