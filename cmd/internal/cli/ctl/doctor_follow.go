package ctl

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/musterhq/muster/cmd/internal/inspect"
	"github.com/musterhq/muster/cmd/internal/support/proctree"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/base/saturate"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
	"github.com/musterhq/muster/internal/diagnosis/problem"
)

const (
	followInterval = 5 * time.Second
	noticeTimeout  = time.Minute
	unreachableID  = string(problem.Cluster) + "/unreachable"
)

// followProblems reports the changes of the list of problems until it is interrupted.
func (v *invocation) followProblems(ctx context.Context, delay time.Duration, command []string) error {
	if len(command) > 0 {
		if _, err := exec.LookPath(command[0]); err != nil {
			return badArgs("%v", err)
		}
	}
	ctx, stop := v.interruptible(ctx)
	defer stop()
	if _, err := v.open(ctx); err != nil { // keeps the profile's certificate and members current
		return err
	}
	security, err := v.g.tlsConfig()
	if err != nil {
		return err
	}

	f := follower{delay: delay, known: map[string]*followed{}}
	for first := true; first || retry.Sleep(ctx, followInterval); first = false {
		v.g.endpoints = v.client.Endpoints()
		list, err := (&inspector{g: v.g, cfg: v.cfg, tls: security}).problems(ctx)
		refusal, _ := errors.AsType[*failure](err)
		switch {
		case ctx.Err() != nil:
			return nil
		case first && refusal != nil && (refusal.code != exitConnection || errors.Is(err, errNoRoute)):
			return err
		case first && list.Restricted:
			fmt.Fprintln(v.err,
				"Warning: only the services, hosts, queues, links and quotas that your roles may read are checked")
		case err != nil:
			list = unreachable(err)
		}

		f.observe(list, time.Now())
		if n := f.notice(); len(n.Changes) > 0 {
			if err := v.deliver(ctx, n, command); err != nil {
				fmt.Fprintf(v.err, "Warning: the notice was not delivered (%s); trying again\n", message(err))
				continue
			}
			f.delivered()
		}
	}
	return nil
}

func unreachable(err error) inspect.Problems {
	return inspect.Problems{Stale: true, Problems: []problem.Problem{{
		ID: unreachableID, Kind: problem.Cluster, Severity: problem.Critical,
		Problem: phrase.Phrase{Text: "The cluster cannot be checked."},
		Cause:   phrase.Phrase{Text: message(err)},
		Remedy:  phrase.Phrase{Text: "Run `muster ctl doctor`."},
	}}}
}

func (v *invocation) deliver(ctx context.Context, n notice, command []string) error {
	if len(command) == 0 {
		return v.print(n)
	}
	input, err := json.Marshal(n)
	if err != nil {
		return err
	}
	job := v.job(command)
	job.Stdin = bytes.NewReader(append(input, '\n'))
	ctx, cancel := context.WithTimeout(ctx, noticeTimeout)
	defer cancel()

	tree, err := proctree.Start(job, false, time.Time{})
	if err != nil {
		return err
	}
	select {
	case <-ctx.Done():
		tree.Signal(syscall.SIGKILL)
		return ctx.Err()
	case exit := <-tree.Exited():
		tree.Release()
		<-tree.Gone()
		if exit.Code != 0 {
			return errors.New(exit.String())
		}
		return nil
	}
}

// A follower decides when to report problems. A problem begins once it has been seen for the delay in
// all, and ends once it has been absent for that long, so a crash loop is reported once.
type follower struct {
	delay  time.Duration
	known  map[string]*followed
	polled time.Time
}

type followed struct {
	problem.Problem
	present  bool
	seenFor  time.Duration
	goneFor  time.Duration
	reported *problem.Problem // nil until its beginning has been delivered
}

func (f *follower) observe(list inspect.Problems, now time.Time) {
	elapsed, present := now.Sub(f.polled), map[string]bool{}
	f.polled = now
	// Only a complete and current list shows that a problem has ended or eased.
	complete := !list.Stale && list.Summary.Kind != "cluster.unchecked" &&
		!slices.ContainsFunc(list.Missing, func(p phrase.Phrase) bool { return p.Kind == "missing.registry" })
	affected := map[string]bool{}
	for _, service := range list.Down {
		affected[service] = true
	}
	down := maps.Clone(affected)
	isDown := func(service string) bool { return down[service] }
	waited := f.unreportedOutages(down)

	for _, p := range list.Problems {
		for _, service := range servicesOut(p) {
			affected[service] = true
		}
		k := f.known[p.ID]
		if k == nil {
			k = &followed{}
			f.known[p.ID] = k
		} else {
			k.seenFor += elapsed
		}
		k.present, k.goneFor, present[p.ID] = true, 0, true
		for _, service := range servicesOut(p) {
			if earlier, ok := waited[service]; ok {
				k.seenFor = max(k.seenFor, earlier+elapsed)
			}
		}

		handedOver := p.Severity != problem.Critical && slices.ContainsFunc(servicesOut(k.Problem), isDown)
		if (complete && !handedOver) || k.Severity != problem.Critical {
			k.Problem = p
		}
	}

	for id, k := range f.known {
		// An outage is not over when another problem, such as the loss of its host, takes its place.
		replaced := affected[k.Service] ||
			slices.ContainsFunc(servicesOut(k.Problem),
				func(service string) bool { return affected[service] })
		if !present[id] && complete && !replaced {
			k.present, k.goneFor = false, k.goneFor+elapsed
		}
		if k.seenFor < f.delay && k.goneFor > saturate.Mul(3, f.delay) {
			delete(f.known, id)
		}
	}
}

// unreportedOutages returns how long the services in down have waited for their notices. A problem that
// takes over an outage continues that delay.
func (f *follower) unreportedOutages(down map[string]bool) map[string]time.Duration {
	waited := map[string]time.Duration{}
	for _, k := range f.known {
		for _, service := range servicesOut(k.Problem) {
			if down[service] && k.reported == nil && k.Severity == problem.Critical {
				waited[service] = max(waited[service], k.seenFor)
			}
		}
	}
	return waited
}

// servicesOut returns the services that a problem may leave without a healthy instance.
func servicesOut(p problem.Problem) []string {
	switch {
	case p.Kind == problem.ServiceDown, p.Kind == problem.ServiceVanished:
		return []string{p.Service}
	case p.Severity == problem.Critical:
		return p.Services
	}
	return nil
}

// state returns the change to report for a problem, or "".
func (f *follower) state(k *followed) string {
	switch {
	case k.seenFor < f.delay:
	case k.reported == nil:
		return "began"
	case !k.present && k.goneFor >= f.delay:
		return "ended"
	case k.Severity != k.reported.Severity:
		return "changed"
	case k.Severity == problem.Critical && len(k.Services) > 0 && k.Problem.Problem.Text != k.reported.Problem.Text:
		return "changed" // a lost host or a mass expiry has taken another service with it
	}
	return ""
}

func (f *follower) notice() (n notice) {
	var lines []string
	for _, id := range slices.Sorted(maps.Keys(f.known)) {
		p, state := f.known[id].Problem, f.state(f.known[id])
		if state == "" {
			continue
		}

		p = withoutMentions(p)
		if state == "ended" {
			lines = append(lines, "resolved: "+p.Problem.Text)
		} else {
			lines = append(lines, fmt.Sprintf("%s: %s %s", p.Severity, p.Problem.Text, p.Cause.Text))
		}
		n.Changes = append(n.Changes, problemChange{state, p})
	}
	n.Text = strings.Join(lines, "\n")
	return n
}

func (f *follower) delivered() {
	for id, k := range f.known {
		switch f.state(k) {
		case "":
		case "ended":
			delete(f.known, id)
		default:
			k.reported = new(k.Problem)
		}
	}
}

// A notice holds the changes that one poll has found.
type notice struct {
	Text    string          `json:"text"` // what many chat webhooks show
	Changes []problemChange `json:"changes"`
}

type problemChange struct {
	State string `json:"state"` // began, changed or ended
	problem.Problem
}

func (n notice) simple(t *text) {
	lines := n.Text
	for _, c := range n.Changes {
		if short := t.sentence(c.Cause); short != c.Cause.Text {
			lines = strings.Replace(lines, c.Cause.Text, short, 1)
		}
	}
	printEach(t, "%s\n", strings.Split(lines, "\n"))
}

func (n notice) fields(t *text) {
	for _, c := range n.Changes {
		t.printf("\"State\" : %q\n\"ID\" : %q\n\"Severity\" : %q\n\n", c.State, c.ID, c.Severity)
	}
}
