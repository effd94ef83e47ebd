package verdict

import (
	"testing"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry"
)

func TestOnlyAWorkingLinkConfirmsAService(t *testing.T) {
	web := catalog.NewSnapshot(1, registry.Instance{NS: "default", Svc: "web", ID: "a"}).Service("", "web")
	for _, c := range []struct {
		link catalog.Link
		want Verdict
	}{
		{catalog.Link{Stale: true}, Silent},
		{catalog.Link{Error: "connection refused"}, Silent},
		{catalog.Link{}, Healthy},
	} {
		if got := Of(Through(c.link, web)); got != c.want {
			t.Errorf("%+v: got %s, want %s", c.link, got, c.want)
		}
	}
}
