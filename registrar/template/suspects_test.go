//go:build unix

package template

import (
	"os"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/kept"
)

func TestFirstRenderingWaitsForProbesOnlyIfItReadsSuspects(t *testing.T) {
	for suspect, waits := range map[string]bool{"web2": true, "api2": false} {
		t.Run(suspect, func(t *testing.T) {
			inBubble(t, listWeb, func(r *rig) {
				ref := refOf(suspect)
				record := kept.Record{Instance: registry.Instance{
					NS: ref.NS, Svc: ref.Svc, ID: ref.ID, Endpoints: []registry.Endpoint{{Addr: "10.0.0.8", Port: 80}},
				}}
				r.put(kept.Key(ref), string(record.Encode()))
				r.register("web1", 0, up)
				r.start()

				<-time.After(500 * time.Millisecond)
				if _, err := os.Stat(r.file.Dest); os.IsNotExist(err) != waits {
					r.Errorf("the file exists: %t", err == nil)
				}
				r.expect("[web1]", "current")
			})
		})
	}
}
