package docker

import (
	"testing"
	"time"
)

// Vetting all containers after each inspection would make the first resync quadratic.
func TestContainersAreVettedWhenTheFirstResyncEnds(t *testing.T) {
	withHost(t, func(h *host) {
		h.change("bad", func(b *box) { b.Config.Labels["muster.port"] = "x" })
		h.change("slow", func(b *box) { b.delay = time.Second })
		h.run()
		h.after(time.Second/2, "")
		h.after(time.Second, "slow=PASSING", "container bad")
	})
}
