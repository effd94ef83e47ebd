package server

import (
	"context"
	"log/slog"
	"sync/atomic"

	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/internal/process/systemd"
)

// A supervision keeps systemd informed about a member.
type supervision struct {
	ready  func()
	member atomic.Pointer[server.Server] // nil until the member has opened
}

// supervise must be called before the member waits for any other. The watchdog begins at once,
// because during a boot, readiness may be reported before the member has opened.
func supervise(ctx context.Context, log *slog.Logger) *supervision {
	s := &supervision{ready: systemd.Waiting(ctx, log, "not serving yet: loading its data, or waiting for a majority of the members")}
	go systemd.Watch(ctx, log, func(ctx context.Context) error {
		if member := s.member.Load(); member != nil {
			return member.Alive(ctx)
		}
		return nil
	})
	return s
}
