package ctlv2

import (
	"io"
	"slices"
	"testing"
)

func TestMusterEndpointsReplacesOnlyTheDefault(t *testing.T) {
	t.Setenv("MUSTER_ENDPOINTS", "shared:2379")
	for want, g := range map[string]*globals{
		"http://shared:2379": {},
		"http://given:2379":  {endpoints: "given:2379"},
		"http://peer:2379":   {peers: "peer:2379"},
	} {
		if got, err := g.resolveEndpoints(t.Context(), io.Discard); err != nil || !slices.Equal(got, []string{want}) {
			t.Errorf("got %v, %v; want %s", got, err, want)
		}
	}
}
