package upgrade

import (
	"fmt"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/test/e2e/harness/testdata/publisher/pubload"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/sdk"
)

// startPublishers starts a publisher that talks to the members, and one for the agent of each release.
// A long run adds a publisher of the earlier release.
func (u *upgrade) startPublishers(t *testing.T) {
	t.Helper()
	if *upgradeTime != 0 {
		u.publishers = append(u.publishers,
			harness.StartReleasedLoad(t, prereq.Released(t, "publisher"), u.Endpoints()...))
	}
	u.publishers = append(u.publishers,
		harness.StartPublishLoad(t, "direct", 2, harness.SDKClient(t, nil, u.Endpoints()...)))
	for _, a := range u.agents {
		u.publishers = append(u.publishers, harness.StartPublishLoad(t, a.node, 1, harness.SDKClient(t, nil, a.Etcd)))
	}
}

// checkPublishers stops the publishers and checks their calls. The earlier release must be able to read
// and trim the topic.
func (u *upgrade) checkPublishers(t *testing.T) {
	t.Helper()
	if *upgradeTime != 0 {
		harness.AwaitAppends(t, u.Cluster)
	}
	client := harness.SDKClient(t, nil, u.Endpoints()...)
	t.Logf("calls of publishers: %v", harness.CheckPublications(t, client, u.publishers, nil))

	oldCtl := func(args ...string) string {
		r := harness.RunProgram(t, nil, "", u.old,
			append([]string{"ctl", "--endpoints", u.Members[0].Client}, args...)...)
		if r.Code != 0 {
			t.Fatalf("the old muster ctl %v: %s", args, r.Stderr)
		}
		return r.Stdout
	}
	harness.MustCtl(t, u.Members[0].Client, "topic", "publish", pubload.Topic, "last")
	log := harness.Must[sdk.GetResult](t)(client.Get(harness.Within(t, harness.WaitTimeout),
		pubload.Topic+"/log/", sdk.WithPrefix())).KVs
	var want strings.Builder
	for _, kv := range log {
		fmt.Fprintf(&want, "%s\n", kv.Value)
	}
	got := oldCtl("topic", "subscribe", pubload.Topic, "--from=oldest", fmt.Sprint("--count=", len(log)))
	if got != want.String() {
		t.Errorf("the old subscriber's output ends with:\n%s\nwant:\n%s",
			harness.Tail(got), harness.Tail(want.String()))
	}
	oldCtl("topic", "trim", pubload.Topic, "--keep=1")
	if got := oldCtl("get", pubload.Topic+"/log/", "--prefix", "--print-value-only"); got != "last\n" {
		t.Errorf("after the old release has trimmed it, the topic ends with:\n%s", harness.Tail(got))
	}
}
