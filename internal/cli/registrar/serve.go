package registrar

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"

	"github.com/musterhq/muster/internal/agent"
	"github.com/musterhq/muster/internal/systemd"
	lib "github.com/musterhq/muster/registrar"
)

// service is what serve does.
type service struct {
	cfg     lib.Config
	reload  func() (lib.Config, error) // nil: SIGHUP isn't ours
	command []string                   // empty: none
	logger  *slog.Logger
}

// hurryTimeout bounds deregistration after a second signal.
const hurryTimeout = time.Second

// serve runs until a signal, or until the command ends.
func serve(ctx context.Context, s service) error {
	signals := make(chan os.Signal, 16)
	signal.Notify(signals, syscall.SIGTERM, syscall.SIGINT, syscall.SIGHUP, syscall.SIGQUIT, syscall.SIGUSR1, syscall.SIGUSR2, syscall.SIGWINCH, syscall.SIGCONT)
	defer signal.Stop(signals)

	if s.cfg.Services == nil {
		s.logger.Warn("the configuration names no services, so none is registered: list them under services:")
	}
	var cmd *child
	reg, closeAgent, err := agent.OpenRegistrar(ctx, s.cfg, s.logger, func(url string) (err error) {
		if len(s.command) > 0 { // first: a command that can't be started must not be registered
			cmd, err = startChild(s.command, childEnv(url, s.cfg.API.Unix))
		}
		return err
	})
	if err != nil {
		if cmd != nil {
			stop(cmd, syscall.SIGTERM, s.cfg.Drain.Timeout, nil)
		}
		return err
	}
	defer func() { _ = closeAgent() }() // the exit code is the command's
	if cmd == nil {                     // a command tells of itself
		systemd.Tell(s.logger, systemd.Ready)
	}

	l := leaving{reg: reg, cmd: cmd, signals: signals, logger: s.logger, timeout: s.cfg.Drain.Timeout}
	for {
		select {
		case sig := <-signals:
			switch {
			case sig == syscall.SIGTERM || sig == syscall.SIGINT:
				return l.leave(ctx, sig.(syscall.Signal)) //nolint:forcetypeassert // signals on unix are
			case sig == syscall.SIGHUP && s.reload != nil:
				reload(reg, s)
				l.timeout = reg.Config().Drain.Timeout
			case cmd != nil:
				cmd.signal(sig.(syscall.Signal)) //nolint:forcetypeassert // as above
			case sig == syscall.SIGHUP || sig == syscall.SIGQUIT:
				return l.leave(ctx, syscall.SIGTERM) // nothing to pass it on to: what it does to any program
			}
		case <-ctx.Done():
			return l.leave(context.WithoutCancel(ctx), syscall.SIGTERM)
		case <-ended(cmd):
			s.logger.Info("command ended; deregistering")
			return l.finish(context.WithoutCancel(ctx), l.timeout)
		}
	}
}

// ended is nil, which blocks for ever, without a command.
func ended(c *child) <-chan struct{} {
	if c == nil {
		return nil
	}
	return c.done
}

func reload(reg *lib.Registrar, s service) {
	cfg, err := s.reload()
	if err == nil && cfg.Services == nil && len(reg.Config().Services) > 0 { // cut short while it was saved, maybe
		err = errors.New("the file names no services: write services: [] to deregister all")
	}
	if err == nil {
		err = reg.Reload(cfg)
	}
	if err != nil {
		s.logger.Error("configuration not reloaded; the old one stays in force", "error", err)
		return
	}
	s.logger.Info("configuration reloaded", "services", len(cfg.Services))
}

// leaving is the way out: drain, stop the command, deregister.
type leaving struct {
	reg     *lib.Registrar
	cmd     *child
	signals <-chan os.Signal
	logger  *slog.Logger
	timeout time.Duration
}

// leave goes the whole way. A second SIGTERM or SIGINT cuts the waiting short, a third kills.
func (l *leaving) leave(ctx context.Context, sig syscall.Signal) error {
	l.logger.Info("draining", "signal", sig.String())
	if l.cmd == nil {
		systemd.Tell(l.logger, systemd.Stopping)
	}
	dctx, hurry := context.WithCancel(ctx)
	defer hurry()
	hurried := make(chan struct{})
	stopWatching := make(chan struct{})
	var wg sync.WaitGroup
	defer wg.Wait()
	defer close(stopWatching)
	wg.Go(func() {
		n := 0
		for {
			select {
			case s := <-l.signals:
				again, isSignal := s.(syscall.Signal)
				switch {
				case again == syscall.SIGTERM || again == syscall.SIGINT:
					switch n++; n {
					case 1:
						hurry()
						close(hurried)
					case 2:
						if l.cmd == nil {
							os.Exit(1) // told three times: not even deregistration is waited for
						}
						l.cmd.signal(syscall.SIGKILL)
					default:
						os.Exit(1)
					}
				case isSignal && l.cmd != nil && again != syscall.SIGCHLD:
					l.cmd.signal(again)
				}
			case <-ended(l.cmd):
				hurry() // nothing is left to drain
				<-stopWatching
				return
			case <-stopWatching:
				return
			}
		}
	})
	if err := l.reg.Drain(dctx); err != nil && dctx.Err() == nil {
		l.logger.Warn("going on without a drain", "error", err)
	}
	if l.cmd != nil {
		stop(l.cmd, sig, l.timeout, l.logger)
	}
	timeout := l.timeout
	select {
	case <-hurried:
		timeout = hurryTimeout
	default:
	}
	return l.finish(ctx, timeout)
}

// finish deregisters and returns what to exit with.
func (l *leaving) finish(ctx context.Context, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if err := l.reg.Close(ctx); err != nil {
		l.logger.Warn("not deregistered; the lease will end it", "error", err)
	} else {
		l.logger.Info("deregistered")
	}
	if l.cmd != nil {
		return l.cmd.exit()
	}
	return nil
}

// stop ends the command: by the signal, and by force if it doesn't heed it in time.
func stop(c *child, sig syscall.Signal, timeout time.Duration, logger *slog.Logger) {
	c.signal(sig)
	timer := time.NewTimer(timeout)
	defer timer.Stop()
	select {
	case <-c.done:
	case <-timer.C:
		if logger != nil {
			logger.Warn("command didn't stop in time; killing it", "timeout", timeout)
		}
		c.signal(syscall.SIGKILL)
		<-c.done
	}
}
