package agent

import (
	"cmp"
	"context"
	"errors"
	"os"
	"os/signal"
	"runtime/debug"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/internal/support/runtimetune"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/process/config"
	"github.com/musterhq/muster/internal/process/systemd"
)

const (
	// settleTime is the delay after which the agent returns its startup memory to the operating system.
	settleTime = 5 * time.Second
	// loadTime is how long a booting host waits for the agent's data from the cluster.
	loadTime = 3 * time.Second
)

// run runs an agent until a signal stops it. It calls load at the start and, if there is a data
// directory, for each reload.
func run(cmd *cobra.Command, load func() (*settings, error)) error {
	ctx, stop := signal.NotifyContext(cmd.Context(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	cfg, err := loadAndValidate(load)
	if err != nil {
		return config.Invalid(err)
	}
	hangups := make(chan os.Signal, 1)
	if cfg.dataDir != "" {
		signal.Notify(hangups, syscall.SIGHUP)
		defer signal.Stop(hangups)
	}
	log, err := cfg.log.Open(cmd.ErrOrStderr(), &cfg.level)
	if err != nil {
		return err
	}
	tuneGC(cfg)
	ready := systemd.Waiting(ctx, log, "waiting for the cluster, to enroll this host")
	a, err := open(ctx, cfg, log)
	if err != nil && ctx.Err() != nil {
		log.Info("stopping", "cause", context.Cause(ctx), "error", err)
		return nil
	}
	if err != nil {
		return err
	}
	if os.Getenv("GOGC")+os.Getenv("GOMEMLIMIT") == "" {
		limitMemory(a.budget, 0)
	}
	log.Info("agent is ready")
	if systemd.Booting(ctx) {
		a.awaitLoaded(ctx)
	}
	ready()
	settled := time.After(settleTime)
	for {
		select {
		case <-settled:
			debug.FreeOSMemory()
			runtimetune.UnmapIdleCode()
		case <-hangups:
			_ = a.reloadAndLog() // the error is logged and shown in the status
		case err := <-a.failed:
			return errors.Join(err, a.close())
		case <-ctx.Done():
			log.Info("stopping", "cause", context.Cause(ctx))
			// Restore default signal handling, so that a second signal ends the process at once.
			stop()
			systemd.Notify(log, systemd.Stopping)
			return a.close()
		}
	}
}

// awaitLoaded gives the parts a moment to read the cluster, so that the units that start after the
// agent find current names and files. Meanwhile the agent already answers from its cache.
func (a *agent) awaitLoaded(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, loadTime)
	defer cancel()
	for _, loaded := range a.loaded {
		for !loaded() && retry.Sleep(ctx, loadTime/100) {
		}
	}
}

// runStandalone runs a command that enables only one feature of the agent, such as `muster dns`.
// It sets the logging flags from their environment variables. verbose overrides the log level.
func runStandalone(cmd *cobra.Command, c *settings, verbose bool) error {
	if err := cmp.Or(config.BindLog(cmd.Flags()), config.CheckDaemon(cmd.Flags())); err != nil {
		return systemd.Final(err)
	}
	if verbose {
		c.log.Level = "debug"
	}
	return run(cmd, func() (*settings, error) { return c, nil })
}

func loadAndValidate(load func() (*settings, error)) (*settings, error) {
	cfg, err := load()
	if err != nil {
		return nil, err
	}
	cfg.load = load
	return cfg, cfg.validate()
}
