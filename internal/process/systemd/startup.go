package systemd

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/base/clip"
)

const (
	// extendEvery is how often a wait for the cluster extends the unit's start timeout.
	extendEvery = time.Second
	// extension is systemd's default start timeout. A program may start only after the wait, and
	// then needs that long.
	extension = 90 * time.Second
)

// Progress says what a start is waiting for. The zero value means that it is complete.
type Progress struct {
	// Reason is shown by 'systemctl status', which any user may run.
	Reason string
	// External is set if the cause lies outside the unit, so that a restart would not help.
	External bool
}

// A Startup reports a start that waits in turn for the unit's own program and for the cluster.
//
// The program has the unit's start timeout. A wait for the cluster has no timeout, because systemd
// would otherwise kill a healthy program, and it holds up the boot only as long as with [Waiting].
type Startup struct {
	progress atomic.Pointer[Progress]
	changed  chan struct{}
}

// NewStartup returns a Startup with the given progress.
func NewStartup(p Progress) *Startup {
	s := &Startup{changed: make(chan struct{}, 1)}
	s.Set(p)
	return s
}

// Set records the progress. It is safe for concurrent use, and does not block.
func (s *Startup) Set(p Progress) {
	if old := s.progress.Swap(&p); old == nil || *old != p {
		chanutil.Signal(s.changed)
	}
}

// Progress returns what was set last.
func (s *Startup) Progress() Progress { return *s.progress.Load() }

// Report keeps systemd informed until the start is complete or ctx ends.
func (s *Startup) Report(ctx context.Context, log *slog.Logger) {
	if !supervised() {
		return
	}
	ticker := time.NewTicker(extendEvery)
	defer ticker.Stop()

	var shown string
	var released bool   // systemd has been told that the unit is ready
	var since time.Time // the start of the current external wait, or zero
	for ctx.Err() == nil {
		p := s.Progress()
		if p == (Progress{}) {
			send(log, "STATUS=")
			Notify(log, Ready)
			return
		}

		switch {
		case !p.External:
			since = time.Time{}
		case since.IsZero():
			since = time.Now()
		}
		hasLasted := func(d time.Duration) bool { return p.External && !released && time.Since(since) >= d }

		// A line break would begin another notification.
		status := "STATUS=" + clip.Valid(strings.Join(strings.Fields(p.Reason), " "), maxStatus)
		if hasLasted(extendEvery) {
			send(log, fmt.Sprintf("%s\nEXTEND_TIMEOUT_USEC=%d", status, extension.Microseconds()))
		} else if status != shown {
			send(log, status)
		}
		shown = status

		if hasLasted(bootPatience) {
			released = releaseBoot(ctx, log, p.Reason)
		}

		select {
		case <-ctx.Done():
		case <-s.changed:
		case <-ticker.C:
		}
	}
}
