package ctl

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/internal/support/calltimeout"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/consulnode"
	"github.com/musterhq/muster/sdk"
)

const (
	// serviceWaitPoll is how often 'service wait' reads the service.
	serviceWaitPoll = 250 * time.Millisecond
	// maxExplained is the number of instances whose state a timeout reports.
	maxExplained = 5
)

// A serviceWait holds the arguments of 'service wait'.
type serviceWait struct {
	ns, name      string
	node, version string // empty for any
	count         int
	timeout       time.Duration // 0 for no limit
}

func serviceWaitCommand(g *globals) *cobra.Command {
	var w serviceWait
	var namespace string
	cmd := &cobra.Command{
		Use:   "wait SERVICE",
		Short: "Wait until a service has healthy instances",
		Long: `Wait until a service has --count healthy instances, and show them as 'service show' does. An instance
is healthy if its checks pass or warn, and it is neither suspect nor stopping. The service need not exist
yet, and the wait continues through an outage of the cluster.

A drained instance counts only with --node, so that a deployment can drain a host, restart the program,
wait, and then resume the host. Pass --version if the old instance may still be registered.

After --timeout, the command says why the instances do not count, and exits with code 1.`,
		Example: `  muster ctl service wait web
  muster ctl service wait web --node h1
  muster ctl service wait web.shop --version 1.4.2 --count 3 --timeout 10m`,
		RunE: g.runForResult(serviceResult{}, func(ctx context.Context, v *invocation, args []string) (result, error) {
			if err := w.parse(args, namespace); err != nil {
				return nil, err
			}
			client, err := v.open(ctx)
			if err != nil {
				return nil, err
			}

			r, err := w.run(ctx, client, g.commandTimeout)
			if err != nil {
				return nil, err
			}
			return v.listed(r, ""), nil
		}),
	}
	f := cmd.Flags()
	f.StringVar(&namespace, "namespace", "",
		`namespace to use if the service name does not include one (default "default")`)
	f.StringVar(&w.node, "node", "", "count only the instances on this host, even if they are drained")
	f.StringVar(&w.version, "version", "", "count only the instances with this version")
	f.IntVar(&w.count, "count", 1, "number of healthy instances to wait for")
	f.DurationVar(&w.timeout, "timeout", 2*time.Minute, "fail after waiting this long (0: no limit)")
	return cmd
}

func (w *serviceWait) parse(args []string, namespace string) (err error) {
	switch {
	case len(args) != 1:
		return badArgs("service wait needs one argument, the service's name")
	case w.count < 1:
		return badArgs("--count must be at least 1")
	case w.timeout < 0:
		return badArgs("--timeout must not be negative")
	}

	if w.ns, w.name, err = registry.ParseService(qualifyService(args[0], namespace)); err != nil {
		return badArgs("%s: %v", args[0], err)
	}
	if w.node != "" {
		w.node = consulnode.StoredName(w.node)
	}
	return nil
}

// run reads the service until enough instances count, and returns those. The timeout does not cut a
// read short, so that even the shortest one gives a verdict. readTimeout limits each read.
func (w *serviceWait) run(ctx context.Context, client *sdk.Client, readTimeout time.Duration) (serviceResult, error) {
	reg := registry.New(registry.Config{Store: client, Workers: true})
	for began := time.Now(); ; {
		reading, cancel := calltimeout.Context(ctx, readTimeout)
		records, rev, err := reg.List(reading, w.ns, w.name)
		cancel()
		if sdk.IsTransient(err) || errors.Is(err, context.DeadlineExceeded) {
			records = nil // they may be incomplete
		} else if err != nil {
			return serviceResult{}, err
		}

		r := serviceResult{Revision: rev, Namespace: w.ns, Name: w.name}
		var obstacles []string
		for i, line := range newInstanceLines(records) {
			if w.node != "" && line.Node != w.node {
				continue
			}
			if obstacle := w.obstacle(records[i]); obstacle != "" {
				obstacles = append(obstacles, line.ID+" "+obstacle)
			} else {
				r.Instances = append(r.Instances, line)
			}
		}

		switch {
		case len(r.Instances) >= w.count:
			return r, nil
		case w.timeout > 0 && time.Since(began) >= w.timeout:
			return serviceResult{}, w.timedOut(len(r.Instances), obstacles, err)
		case !retry.Sleep(ctx, serviceWaitPoll):
			return serviceResult{}, ctx.Err()
		}
	}
}

// obstacle says why an instance does not count, or returns "" if it does.
func (w *serviceWait) obstacle(r registry.Record) string {
	if r.Err == nil && w.version != "" && r.Instance.Version != w.version {
		return fmt.Sprintf("has the version %q", r.Instance.Version)
	}

	if w.node != "" {
		// An instance that drains for no other reason is stopping.
		isDrained := r.Instance.AgentDrained || r.Instance.FollowsDrain
		if isDrained && r.Instance.State == registry.StateDraining {
			r.Instance.State = registry.StateUp
		}
		r.Override = nil
	}
	status := registry.Effective(&r.Instance, r.Health, r.Override, r.Suspect)
	if r.Err == nil && (status == registry.StatusPassing || status == registry.StatusWarning) {
		return ""
	}

	line := newInstanceLine(r, nil)
	if line.Reason == "" {
		return "is " + line.Status
	}
	return fmt.Sprintf("is %s (%s)", line.Status, line.Reason)
}

// timedOut returns the error for the last read, which found the given instances or failed with err.
func (w *serviceWait) timedOut(healthy int, obstacles []string, err error) error {
	subject := w.name
	if w.ns != registry.DefaultNamespace {
		subject += "." + w.ns
	}
	hint := "'service show " + subject + "' lists the service's instances"
	if w.node != "" {
		subject += " on " + w.node
	}
	if err != nil {
		text := fmt.Sprintf("%s cannot be read after %v: %v", subject, w.timeout, err)
		return &failure{code: exitError, text: text, hint: "'endpoint status' shows which members respond"}
	}

	if more := len(obstacles) - maxExplained; more > 0 {
		obstacles = append(obstacles[:maxExplained], fmt.Sprintf("and %d more", more))
	}
	absent := "no instance is registered"
	if healthy > 0 {
		absent = "no other instance is registered"
	}
	text := fmt.Sprintf("%s has %d of %s after %v: %s", subject, healthy,
		phrase.Count(w.count, "healthy instance"), w.timeout, cmp.Or(strings.Join(obstacles, "; "), absent))
	return &failure{code: exitError, text: text, hint: hint}
}
