package member

import (
	"context"

	"github.com/musterhq/muster/cmd/internal/inspect"
	"github.com/musterhq/muster/core/server"
)

// mountInspect makes the member serve the routes that the console, `muster ctl explain` and `muster
// ctl top` use.
func mountInspect(cfg *server.Config, index *lazyCatalog) {
	recordRegistry(cfg)
	cfg.SkipAuthor = inspect.IsRoutineRecord
	metrics := cfg.Registry
	cfg.Background = append(cfg.Background, func(ctx context.Context, local server.InProcess) error {
		return inspect.Serve(ctx, local, inspect.Config{DNS: index.dns.Load, Registry: index, Metrics: metrics})
	})
}
