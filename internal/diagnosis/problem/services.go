package problem

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/diagnosis/hosts"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/linkstate"
	"github.com/musterhq/muster/internal/registry/verdict"
)

// Grace is how long an instance may start or drain before it counts as stuck.
const Grace = 2 * time.Minute

func (e *evaluation) checkServices() {
	for _, v := range e.Unwell {
		n := catalog.ServiceName{NS: v.NS, Name: v.Name}
		if sees := e.visibility(n); sees.instances {
			e.checkService(n, takeCensus(v, sees))
		}
	}
}

func (e *evaluation) checkService(n catalog.ServiceName, c *census) {
	name, dc := hostrecord.ServiceName(n.NS, n.Name), e.failoverTarget(c.ServiceView)
	if dc != "" {
		e.remote[dc] = append(e.remote[dc], name)
	}
	f, record, empty := e.gatherFacts(c), e.vanishedRecord(n), c.total() == 0
	switch severity := f.severity(); {
	case severity == none, e.explained[n]:
	case f.failedOver:
		if empty {
			e.explained[n] = true
			if link, _ := e.Registry.Link(dc); link.Stale && !f.minimum && record == nil &&
				e.mayReadKey(linkstate.CursorKey(dc)) {
				return // nothing failed here, and the link's problem lists the service
			}
		}
		e.add(ServiceFailedOver, severity, name, func() Problem { return e.describeFailover(n, c, dc) })
	case c.count.Verdict() == verdict.Silent:
		e.addSilent(name, c, severity)
	case empty && record != nil && (record.Instance != "" || !f.minimum): // see checkVanished
	case empty && f.minimum:
		e.addDown(ServiceDown, name, f, func() Problem { return e.describeShortage(n, c) })
	case empty:
		e.addDown(ServiceDown, name, f, func() Problem { return e.describeExhausted(name, c.ServiceView) })
	case !f.healthy:
		e.addDown(ServiceDown, name, f, func() Problem { return e.describeDown(name, c) })
	case c.healthy() < e.minHealthy(n):
		e.addDegraded(name, c, severity, func() Problem { return e.describeShortage(n, c) })
	case c.count.Sum(failing, warning) > 0 || len(e.stuckStarting(c)) > 0:
		e.addDegraded(name, c, severity, func() Problem { return e.describeDegraded(name, c) })
	default:
		e.addSilent(name, c, severity)
	}
}

// stuck reports whether an instance has been starting or draining for longer than Grace.
func (e *evaluation) stuck(c *census) bool {
	return slices.ContainsFunc(c.in(changing), e.overdue)
}

func (e *evaluation) overdue(i *catalog.InstanceView) bool {
	began := e.began(i, changing).Since
	return !began.IsZero() && e.Now.Sub(began) > Grace
}

// stuckStarting returns the instances that have been starting for longer than Grace.
func (e *evaluation) stuckStarting(c *census) []*catalog.InstanceView {
	return slices.DeleteFunc(c.in(changing), func(i *catalog.InstanceView) bool {
		return i.Instance.State != registry.StateStarting || !e.overdue(i)
	})
}

// began returns when an instance entered the given condition.
func (e *evaluation) began(i *catalog.InstanceView, c condition) Start {
	ref := i.Instance.Ref()
	switch c {
	case warning, failing:
		if i.Health == nil {
			break
		}
		if start := e.recorded(time.UnixMilli(i.Health.SinceUnixMS)); !start.Since.IsZero() {
			return start
		}
		return Start{e.History.Written(ref.HealthKey()).Since, true}
	case silent:
		return e.silentSince(i)
	case withdrawn:
		if onNode(i) {
			return e.History.Written(registry.NodeOverrideKey(i.Instance.Node))
		}
		return e.History.Written(ref.OverrideKey())
	case changing:
		if i.Instance.State == registry.StateStarting {
			return e.History.Starting(ref)
		}
		return e.History.Written(ref.InstanceKey())
	}
	return Start{}
}

// onNode reports whether an instance's override was set on its node; see Override.OnNode.
func onNode(i *catalog.InstanceView) bool {
	subject, _, _ := strings.Cut(i.Override.Reason, ":")
	return subject == "node "+i.Instance.Node
}

// lastLoss returns when the service last lost a healthy instance, or the zero Start if the time is
// unknown for some instance.
func (e *evaluation) lastLoss(c *census) Start {
	last := e.lastChange(c)
	record := e.vanishedRecord(c.name())
	if record == nil || c.healthy() > 0 || (!last.Since.IsZero() && last.Since.Sub(record.Since) < time.Second) {
		return last
	}
	// No instance has been healthy since the record's time, and the service may have been down before.
	return Start{e.recorded(record.Since).Since, true}
}

// lastChange is like lastLoss, but knows only the instances.
func (e *evaluation) lastChange(c *census) (last Start) {
	decisive := []condition{failing, withdrawn, concealed}
	if c.count[failing]+c.count[withdrawn]+c.count[concealed] == 0 {
		decisive = []condition{changing}
	}
	for _, cond := range decisive {
		for _, i := range c.in(cond) {
			began := e.began(i, cond)
			if began.Since.IsZero() {
				return Start{}
			}
			last = last.later(began)
		}
	}
	// A draining or removed instance may have been unhealthy before, so it gives only a bound.
	for _, i := range c.in(changing) {
		if i.Instance.State == registry.StateDraining {
			last = last.later(Start{e.began(i, changing).Since, true})
		}
	}
	removed := e.History.Deleted(registry.Ref{NS: c.NS, Svc: c.Name}.InstanceKey())
	return last.later(Start{removed.Since, true})
}

func (e *evaluation) describeDown(name string, c *census) Problem {
	kind, args := "problem.service_down", []any{"service", name, "instances", c.total()}
	checks := c.MistypedChecks()
	mistyped := c.Protected && c.sees.health && len(checks) > 0
	if mistyped {
		kind, args = "problem.service_down_mistyped", append(args, "checks", strings.Join(checks, ", "))
	} else if c.Protected && c.sees.health {
		kind = "problem.service_down_protected"
	}
	p := Problem{Service: name, Start: e.lastLoss(c), Problem: e.outage(c.ServiceView, kind, args...)}
	e.addCause(&p, c)
	if mistyped {
		p.Remedy = phrase.New("remedy.service_mistyped", "service", name)
	}
	if c.count[withdrawn] == c.total() && e.inOutage(c.name()) {
		if latest := e.latest(c, withdrawn); !latest.Override.IsAgentDrain() {
			i := &latest.Instance
			p.Remedy = phrase.New(p.Remedy.Kind+"_outage", "service", name, "instance", i.ID, "node", i.Node)
		}
	}
	return p
}

func (e *evaluation) describeDegraded(name string, c *census) Problem {
	p := Problem{Service: name}
	kind, args := "problem.service_degraded", []any{"service", name, "instances", c.total(), "critical", c.count[failing], "warning", c.count[warning]}
	stuck := e.stuckStarting(c)
	if len(stuck) > 0 {
		kind, args = kind+"_starting", append(args, "starting", len(stuck))
	} else if tags := verdict.LostTags(c.tags); len(tags) == 1 && e.minHealthy(c.name()) > 0 {
		kind, args = kind+"_tag", append(args, "tag", tags[0])
	} else if len(tags) > 1 && e.minHealthy(c.name()) > 0 {
		kind, args = kind+"_tags", append(args, "tags", strings.Join(tags, ", "))
	}
	p.Problem = phrase.New(kind, args...)

	// The time and the cause are those of one instance: the first to enter the worst condition.
	impaired := e.impairments(c)
	for _, cond := range []condition{failing, changing, warning} {
		if at := slices.IndexFunc(impaired, func(i impairment) bool { return i.cond == cond }); at >= 0 {
			p.Start = impaired[at].began
			p.AtLeast = p.AtLeast || impaired[0].began.Since.Before(p.Since)
			addInstanceCause(&p, c, cond, impaired[at].InstanceView)
			break
		}
	}
	return p
}

func (e *evaluation) describeFailover(n catalog.ServiceName, c *census, dc string) Problem {
	name := hostrecord.ServiceName(n.NS, n.Name)
	suspects, others := 0, c.count[failing]+c.count[withdrawn]+c.count[concealed]
	var expired Start
	for _, i := range c.in(silent) {
		if i.Suspect {
			suspects, expired = suspects+1, expired.later(e.silentSince(i))
		}
	}
	p := Problem{Service: name, DC: dc, Start: e.lastLoss(c), Problem: phrase.New("problem.service_failed_over",
		"service", name, "dc", dc, "healthy", c.healthy(), "instances", c.total())}
	// The cause is the latest loss or, if the times are unknown, the commonest.
	bySilence := suspects > others
	if others > 0 && !p.Since.IsZero() && !expired.Since.IsZero() {
		bySilence = expired.Since.After(p.Since)
	}
	if bySilence {
		p.Start = p.later(expired)
	}
	// The failover may have begun before the last loss, or only when the policy was set.
	p.AtLeast = p.AtLeast || c.healthy()+c.count[silent] > 0
	if key := registry.ServiceKey(n.NS, n.Name); !p.Since.IsZero() && e.mayReadKey(key) {
		p.Start = p.later(Start{e.History.Written(key).Since, true})
	}
	switch record := e.vanishedRecord(n); {
	case bySilence:
		p.Cause, p.Remedy = phrase.New("cause.suspects"), phrase.New("remedy.suspects")
	case c.total() > 0:
		e.addCause(&p, c)
	case record != nil:
		p.Cause, p.Remedy = e.vanishedCause(record), phrase.New("remedy.service_absent", "service", name)
	default:
		p.Cause, p.Remedy = phrase.New("cause.service_absent"), phrase.New("remedy.service_absent", "service", name)
	}
	return p
}

// addCause sets the cause and the remedy from the instance that the service has lost last.
func (e *evaluation) addCause(p *Problem, c *census) {
	order := []condition{withdrawn, failing, concealed, changing, warning}
	if c.count[failing] > 0 && c.count[withdrawn] > 0 && !e.withdrawnLast(c) {
		order = order[1:]
	}
	cond := order[max(0, slices.IndexFunc(order, func(cond condition) bool { return c.count[cond] > 0 }))]
	addInstanceCause(p, c, cond, e.latest(c, cond))
	p.AffectedNodes = c.nodes(failing, warning, concealed, silent)
}

// addInstanceCause sets the cause and the remedy from i, which is in the condition cond or is nil.
func addInstanceCause(p *Problem, c *census, cond condition, i *catalog.InstanceView) {
	if i == nil {
		p.Cause, p.Remedy = phrase.New("cause.service_absent"), phrase.New("remedy.service_absent", "service", p.Service)
		return
	}
	p.Node, p.instance = i.Instance.Node, i.Instance.ID
	kind, remedy := "", "remedy.service_checks"
	args := []any{"service", p.Service, "instance", i.Instance.ID, "node", i.Instance.Node}
	output := ""
	if c.sees.health && i.Health != nil {
		output, p.Check = quote(i.Health.Reason), worstCheck(i.Health)
	}
	switch {
	case cond == withdrawn && i.Override.IsAgentDrain(): // no resume ends it
		kind, remedy = "cause.instance_draining", "remedy.service_draining"
	case cond == withdrawn:
		kind, remedy = "cause.instance_drained", "remedy.service_resume"
		if i.Override.Admin == registry.AdminMaintenance {
			kind = "cause.instance_maintenance"
		}
		if onNode(i) {
			remedy = "remedy.node_resume"
		}
		kind, args = withOverride(kind, args, i.Override)
	case cond == concealed:
		kind, remedy = "cause.instance_concealed", "remedy.service_concealed"
	case cond == changing && followsDrain(i):
		kind, remedy = "cause.instance_follows_drain", "remedy.service_follows_drain"
	case cond == changing && i.Instance.State == registry.StateDraining:
		kind, remedy = "cause.instance_draining", "remedy.service_draining"
	case cond == changing:
		kind = "cause.instance_starting"
	case cond == warning:
		kind = "cause.instance_warning"
	case i.Status == registry.StatusUnknown && c.sees == visibility{true, true, true}:
		kind, remedy, output = "cause.instance_undecodable", "remedy.service_undecodable", ""
	default:
		kind = "cause.instance_critical"
	}
	if output != "" && remedy == "remedy.service_checks" {
		kind, args = kind+"_output", append(args, "output", output)
	}
	if i.Instance.Worker && remedy == "remedy.service_checks" {
		remedy = "remedy.worker_checks"
	}
	p.Cause, p.Remedy = phrase.New(kind, args...), phrase.New(remedy, "service", p.Service, "instance", i.Instance.ID, "node", i.Instance.Node)
}

// withOverride adds the author, end and reason of an override to the kind and arguments of a phrase.
func withOverride(kind string, args []any, o *registry.Override) (string, []any) {
	var until any = "?" // a record that was written by hand may lack the time and the author
	if o.UntilUnix > 0 {
		until = time.Unix(o.UntilUnix, 0)
	}
	args = append(args, "who", cmp.Or(quote(o.By), "?"), "until", until)
	if reason := quote(o.Reason); reason != "" {
		return kind + "_reason", append(args, "reason", reason)
	}
	return kind, args
}

// latest returns the instance that entered a condition last, or nil if none is in it.
func (e *evaluation) latest(c *census, cond condition) (last *catalog.InstanceView) {
	var at time.Time
	for _, i := range c.in(cond) {
		if began := e.began(i, cond).Since; last == nil || began.After(at) {
			last, at = i, began
		}
	}
	return last
}

// withdrawnLast reports whether an operator withdrew an instance after the last check failed.
func (e *evaluation) withdrawnLast(c *census) bool {
	return e.began(e.latest(c, withdrawn), withdrawn).Since.After(e.began(e.latest(c, failing), failing).Since)
}

func (e *evaluation) checkVanished() {
	for _, entry := range e.Vanished {
		ns, svc, _ := strings.Cut(entry.Name, "/")
		n, name := catalog.ServiceName{NS: ns, Name: svc}, hostrecord.ServiceName(ns, svc)
		if entry.Err != nil || !isService(n) || e.explained[n] || !e.lacksInstances(n) {
			continue
		}
		if r := &entry.Record; r.Outage && r.Instance == "" && (r.LostHost == "" || e.minHealthy(n) > 0) {
			continue // only the policy expects an instance
		}
		e.addDown(ServiceVanished, name, e.factsOfAbsent(n), func() Problem {
			p := Problem{
				Service: name, Start: e.recorded(entry.Record.Since), Problem: e.outage(e.Registry.Service(ns, svc), "problem.service_vanished", "service", name),
				Cause: e.vanishedCause(&entry.Record), Remedy: phrase.New("remedy.service_vanished", "service", name),
			}
			if e.minHealthy(n) > 0 {
				p.Remedy = phrase.New("remedy.service_vanished_expected", "service", name)
			}
			if enroll.IsNodeName(entry.Record.Node) {
				p.Node = entry.Record.Node
			}
			return p
		})
	}
}

// vanishedRecord returns the record that a service has vanished, or nil. Whoever may read a
// service's instances may see it, because the history of the instances holds the same facts.
func (e *evaluation) vanishedRecord(n catalog.ServiceName) *hostrecord.Vanished {
	if entry := hosts.Find(e.Vanished, n.String()); entry != nil && entry.Err == nil {
		return &entry.Record
	}
	return nil
}

func (e *evaluation) vanishedCause(r *hostrecord.Vanished) phrase.Phrase {
	if o := e.plannedAbsence(r.Node); o != nil && !r.Outage {
		kind, args := withOverride("cause.host_withdrawn", []any{"instance", quote(r.Instance), "node", quote(r.Node), "admin", quote(o.Admin)}, o)
		return phrase.New(kind, args...)
	}
	kind := "cause.instance_expired"
	switch {
	case r.Instance == "":
		return phrase.New("cause.service_absent")
	case r.Cause == hostrecord.CauseDeleted:
		kind = "cause.instance_deleted"
	case r.Cause == hostrecord.CauseChecksFailed:
		kind = "cause.instance_lapsed"
	case r.Cause == hostrecord.CauseCrashed:
		kind = "cause.instance_crashed"
	case r.Cause == hostrecord.CauseOutage:
		kind = "cause.instance_left"
	case r.Revoked:
		kind = "cause.instance_revoked"
	}
	if r.Node != "" {
		return phrase.New(kind+"_on", "instance", quote(r.Instance), "node", quote(r.Node))
	}
	return phrase.New(kind, "instance", quote(r.Instance))
}

// lacksInstances reports whether the caller can see that a service has no instance or worker.
func (e *evaluation) lacksInstances(n catalog.ServiceName) bool {
	if e.Registry == nil {
		return false
	}
	v := e.Registry.Service(n.NS, n.Name)
	return (v == nil || len(v.Instances)+len(v.Workers) == 0) && e.visibility(n).instances
}

// isService reports whether n, which comes from a record, is a valid name of a service. Namespaces
// and services are named like nodes.
func isService(n catalog.ServiceName) bool {
	return enroll.IsNodeName(n.NS) && enroll.IsNodeName(n.Name)
}
