package settings

import (
	"context"
	"errors"
	"fmt"
	"strings"
)

// Options control how a plan is made.
type Options struct {
	// Prune removes the objects that a section does not list, and the fields that a policy omits.
	Prune bool
	// Force allows the withdrawal of services that have instances.
	Force bool
	// Check also looks for access outside the file, as far as the file's sections need it to be read.
	Check bool
	// Strict makes Check read the rights for any file, and count such access as a difference.
	Strict bool
	// By is recorded as the author of the policies that change.
	By string
}

// A Change is a difference between the file and the cluster in one object.
type Change struct {
	Section   string   `json:"section"`
	Name      string   `json:"name"`
	Action    string   `json:"action"` // create, change or delete
	Added     []string `json:"added"`
	Withdrawn []string `json:"withdrawn"`
}

func (o object) change(d Difference) Change {
	c := Change{o.section, o.name, "change", d.Added, d.Withdrawn}
	if d.Created {
		c.Action = "create"
	}
	return c
}

func (o object) deletion(before []string) Change {
	return Change{o.section, o.name, "delete", []string{}, append([]string{}, before...)}
}

// A Plan holds the changes that bring a cluster to the state in a file.
type Plan struct {
	Changes []Change `json:"changes"`
	// Unlisted holds the differences that remain, usually because they need Options.Prune.
	Unlisted []Change `json:"unlisted"`
	// Skipped holds the roles that holders do not get, because they may have chosen their own names.
	Skipped []Change `json:"skipped"`
	// Outside describes the access that the file does not grant. Warnings repeats it.
	Outside  []string `json:"outside"`
	Warnings []string `json:"warnings"`
	// Refusals says why the cluster's present use forbids the changes.
	Refusals []string `json:"refusals"`
	// Failover lists the data centres that the changed policies name.
	Failover []string `json:"-"`

	steps  [phases][]step
	strict bool
}

// EmptyPlan returns a plan whose lists are empty, and not null, in JSON.
func EmptyPlan() Plan {
	return Plan{
		Changes: []Change{}, Unlisted: []Change{}, Skipped: []Change{},
		Outside: []string{}, Warnings: []string{}, Refusals: []string{},
	}
}

// A phase is a set of steps whose order does not matter.
type phase int

const (
	revokeFirst phase = iota // see phasesFor
	widenRoles
	grantRoles
	removeQuotas // first, because quotas cannot overlap
	setQuotas
	setKeys
	deleteKeys
	revokeRoles
	narrowRoles
	grantLast
	phases
)

// A step makes one write, and is safe to repeat.
type step struct {
	object
	do func(context.Context) error
}

type planner struct {
	Cluster
	Options
	plan     Plan
	want     *File
	have     *state
	mistakes Mistakes
}

// Plan compares f with the cluster, and changes nothing. It returns [Mistakes] if f cannot apply to this
// cluster.
func (c Cluster) Plan(ctx context.Context, f *File, o Options) (*Plan, error) {
	have, err := c.read(ctx, f)
	if err != nil {
		return nil, err
	}

	p := &planner{Cluster: c, Options: o, want: f, have: have, plan: EmptyPlan()}
	p.mistakes.add(f.dcLine, "dc", compareDC(f.dc, have.dc))
	if len(p.mistakes) > 0 {
		return nil, p.mistakes
	}

	rights := p.planRights()
	p.planServices()
	p.planDNS()
	p.planQuotas()
	if len(p.mistakes) > 0 {
		return nil, p.mistakes
	}
	if err := p.findOutside(ctx); err != nil {
		return nil, err
	}
	return &p.plan, rights.checkWithCluster(ctx)
}

func compareDC(want, have string) error {
	switch {
	case want == have:
		return nil
	case want == "":
		return fmt.Errorf("the file names no data centre, but this cluster is %[1]s: "+
			"if the file is meant for it, add 'dc: %[1]s'", have)
	case have == "":
		return fmt.Errorf("the file is for the data centre %[1]s, but this cluster has no name: "+
			"if it is the right cluster, run 'muster ctl dc name %[1]s'", want)
	}
	return fmt.Errorf("the file is for the data centre %s, but this cluster is %s: "+
		"select the right cluster with --profile or --endpoints", want, have)
}

// change records a difference, and reports whether there is one.
func (p *planner) change(o object, d Difference) bool {
	if d.Changed {
		p.plan.Changes = append(p.plan.Changes, o.change(d))
	}
	return d.Changed
}

// prune records a change that only pruning makes, and reports whether to make it.
func (p *planner) prune(c Change) bool {
	if p.Prune {
		p.plan.Changes = append(p.plan.Changes, c)
	} else {
		p.plan.Unlisted = append(p.plan.Unlisted, c)
	}
	return p.Prune
}

// unlisted returns the names that a section lacks. It returns none for a missing section.
func unlisted[T any](have, want map[string]T) []string {
	if want == nil {
		return nil
	}
	return MissingFrom(sortedKeys(have), sortedKeys(want))
}

func (p *planner) addStep(at phase, o object, do func(context.Context) error) {
	p.plan.steps[at] = append(p.plan.steps[at], step{o, do})
}

// reject records err, unless it is nil, as a mistake in the entry for o.
func (p *planner) reject(o object, err error) {
	p.mistakes.add(p.want.lines[o], o.section+": "+o.name, err)
}

func (p *planner) warnf(format string, args ...any) {
	p.plan.Warnings = append(p.plan.Warnings, fmt.Sprintf(format, args...))
}

func (p *planner) refusef(format string, args ...any) {
	p.plan.Refusals = append(p.plan.Refusals, fmt.Sprintf(format, args...))
}

// Differs reports whether the cluster differs from the file, even in what the plan leaves alone.
func (p *Plan) Differs() bool {
	return len(p.Changes)+len(p.Unlisted)+len(p.Skipped) > 0 || (p.strict && len(p.Outside) > 0)
}

// Steps returns the number of writes that the plan needs.
func (p *Plan) Steps() (n int) {
	for _, steps := range p.steps {
		n += len(steps)
	}
	return n
}

// Refusal returns the refusals as an error, or nil.
func (p *Plan) Refusal() error {
	if len(p.Refusals) == 0 {
		return nil
	}
	return errors.New(strings.Join(p.Refusals, "; "))
}
