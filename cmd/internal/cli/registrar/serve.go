package registrar

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"os/signal"
	"syscall"

	"github.com/musterhq/muster/cmd/internal/agent"
	"github.com/musterhq/muster/cmd/internal/support/daemonid"
	"github.com/musterhq/muster/cmd/internal/support/proctree"
	"github.com/musterhq/muster/internal/process/systemd"
	"github.com/musterhq/muster/internal/protocol/removal"
	lib "github.com/musterhq/muster/registrar"
)

// service holds the parameters of the function serve.
type service struct {
	cfg     agent.RegistrarConfig
	reload  func() (lib.Config, error) // nil if SIGHUP does not reload
	command []string                   // empty if there is no wrapped command
	stop    stopPolicy
	logger  *slog.Logger
}

// serve keeps the services registered until a signal arrives, the command exits, or the token turns
// out to be another cluster's.
func serve(ctx context.Context, s service) error {
	keep := func(ctx context.Context) error { return keepRegistered(ctx, s) }
	return daemonid.StopOnForeignToken(ctx, keep, s.cfg.Identity)
}

func keepRegistered(ctx context.Context, s service) error {
	handled := []os.Signal{syscall.SIGTERM, syscall.SIGINT, syscall.SIGQUIT, syscall.SIGWINCH, syscall.SIGCONT}
	if len(s.command) > 0 && systemd.IsWatched() {
		handled = append(handled, syscall.SIGABRT) // systemd sends it here when the command has hung
	}
	relay := proctree.NewRelay(s.stop.isRequest, handled...) // the number of requests matters
	defer relay.Stop()
	signals := relay.C

	if s.cfg.Services == nil {
		s.logger.Warn("no services to register; list them under the 'services' key in the configuration file")
	}
	var cmd *child
	var daemon daemonCheck
	enrolling, stop := signal.NotifyContext(ctx, s.stop.requests()...)
	defer stop()
	opened, stopReporting := s.reportStart(enrolling)
	defer stopReporting()
	start := func(url string, r *lib.Registrar) (err error) {
		// start the command first, so that the instance gets no traffic if that fails
		if len(s.command) > 0 {
			env := withInstances(childEnv(url, s.cfg.API.Unix), claimInstances(enrolling, r, s.command[0]))
			daemon = newDaemonCheck(s.stop.ports)
			relay.Spawn(func() { cmd, err = startChild(s.command, env) })
		}
		return err
	}
	s.cfg.RunsCommand = len(s.command) > 0
	reg, closeAgent, err := agent.OpenRegistrar(enrolling, s.cfg, s.logger, start)
	l := shutdown{reg: reg, cmd: cmd, policy: s.stop, signals: signals, logger: s.logger, timeout: s.cfg.Drain.Timeout}
	if err != nil {
		if cmd != nil {
			l.stopCommand(syscall.SIGTERM)()
		} else if enrolling.Err() != nil {
			s.logger.Info("stopped before the start was complete", "reason", err)
			return nil
		}
		return withSafeRemedy(err, s.cfg.Node.Name)
	}
	// ignore the error: only the wrapped command determines the exit code
	defer func() { _ = closeAgent() }()
	opened()

	for {
		select {
		case sig := <-signals:
			switch {
			case l.isRequest(sig):
				return l.run(ctx, sig.(syscall.Signal)) //nolint:forcetypeassert // always true on Unix
			case sig == syscall.SIGHUP && s.reload != nil:
				reload(reg, s)
				l.timeout = reg.Config().Drain.Timeout
			case cmd != nil:
				l.forward(sig.(syscall.Signal)) //nolint:forcetypeassert // as above
			case (sig == syscall.SIGHUP && !relay.Nohup) || sig == syscall.SIGQUIT:
				// there is no command to forward the signal to, so shut down
				return l.run(ctx, syscall.SIGTERM)
			}
		case <-ctx.Done():
			return l.run(context.WithoutCancel(ctx), syscall.SIGTERM)
		case <-exited(cmd):
			stopReporting()
			s.logger.Info("command ended; deregistering")
			cause, wasListed := removal.Deregistered, s.cfg.Startup.Progress().Reason == ""
			if cmd.failed() && !l.isRequested(ctx) {
				cause = removal.Crashed
			}
			defer l.stopOthers()
			err := l.finish(context.WithoutCancel(ctx), cause, l.timeout)
			if err != nil || !daemon.isPossible() || l.isRequested(ctx) {
				return err
			}
			return daemon.judge(wasListed, s.logger)
		}
	}
}

// exited returns a channel that is closed when c exits. If c is nil, the channel blocks forever.
func exited(c *child) <-chan struct{} {
	if c == nil {
		return nil
	}
	return c.done
}

func reload(reg *lib.Registrar, s service) {
	cfg, err := s.reload()
	// Reject a file without a services key, because it may be only partly written.
	if err == nil && cfg.Services == nil && len(reg.Config().Services) > 0 {
		err = errors.New("the configuration file has no 'services' list; to deregister all services, set 'services: []'")
	}
	if s.cfg.Identity != nil {
		cfg.Store = reg.Config().Store // the identity has replaced it
	}
	if err == nil {
		err = reg.Reload(cfg)
	}
	if err != nil {
		s.logger.Error("configuration not reloaded; keeping the previous configuration", "error", err)
		return
	}
	s.logger.Info("configuration reloaded", "services", len(cfg.Services))
}
