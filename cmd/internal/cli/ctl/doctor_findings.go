package ctl

import (
	"errors"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/diagnosis/doctor"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
	"github.com/musterhq/muster/internal/diagnosis/problem"
	"github.com/musterhq/muster/sdk"
)

// A finding is a problem and its remedy.
type finding struct {
	Problem  string           `json:"problem"`
	Remedy   string           `json:"remedy"`
	Severity problem.Severity `json:"severity,omitempty"`
	id       string           // the ID of the same problem in a member's list; empty for the cluster's problems
}

// A diagnosis is the result of the doctor command. Its findings are ordered by decreasing severity.
type diagnosis struct {
	Findings []finding `json:"findings"`
	// Retention lists the distinct values of --auto-compaction-retention among the members.
	Retention []string    `json:"auto_compaction_retention,omitempty"`
	Quotas    []quotaNote `json:"quotas,omitempty"`
	// QuotaHistory, if set, warns that old revisions can fill the store despite the prefix quotas.
	QuotaHistory *finding `json:"quota_history,omitempty"`
	// Problems holds the members' list of problems, without those in Findings. It is nil if no member
	// supplied the list.
	Problems []problem.Problem `json:"problems,omitzero"`
	// ProblemsStale is set if the list comes from a member without a quorum.
	ProblemsStale bool `json:"problems_stale,omitempty"`
	// HiddenCritical is the number of critical problems that the user may not see. It never affects
	// the exit code.
	HiddenCritical int `json:"hidden_critical,omitempty"`
	// Certificates lists the validity of the certificates that the members present.
	Certificates []doctor.Certificate `json:"certificates,omitempty"`
	// Advice says what to do although nothing is broken. It never affects the exit code.
	Advice []finding `json:"advice,omitempty"`

	summary  string
	releases string   // set if the members run different releases
	gaps     []string // sentences that say what could not be checked
	notes    []string // sentences about the scope of the checks, which do not change the summary
	complete bool     // the services were checked against the cluster's current state

	lacksMemory bool // a finding concerns a member's memory
}

func diagnose(e *doctor.Exam) diagnosis {
	summary, troubles := e.Diagnose()
	d := diagnosis{Findings: []finding{}, Retention: e.Retentions(), summary: summary.Text, releases: e.MixedReleases()}
	for _, t := range troubles {
		d.addTrouble(t)
	}
	isSplit := func(t doctor.Trouble) bool { return strings.HasPrefix(t.Problem.Kind, "trouble.two_clusters") }
	if slices.ContainsFunc(troubles, isSplit) {
		d.gaps = append(d.gaps, "Each of the other checks covered only one of the two clusters.")
	}
	if len(troubles) == 0 {
		for _, gap := range e.Gaps() {
			d.gaps = append(d.gaps, gap.Text)
		}
	}
	if state, remedy := e.QuotaAdvice(); state != "" {
		d.Advice = append(d.Advice, finding{Problem: state, Remedy: remedy})
	}
	for state, remedy := range e.Holds {
		d.Advice = append(d.Advice, finding{Problem: state, Remedy: remedy})
	}
	for _, m := range e.Members {
		d.Certificates = append(d.Certificates, m.Certificates...)
	}
	return d
}

func (d *diagnosis) addTrouble(t doctor.Trouble) {
	f := finding{Problem: t.Problem.Text, Remedy: t.Remedy.Text, Severity: problem.SeverityOf(t)}
	d.Findings = append(d.Findings, f)
	d.lacksMemory = d.lacksMemory || strings.HasPrefix(t.Problem.Kind, "trouble.memory_")
}

// addFailure records that subject was not checked because of err, which may be nil. What the user
// may not read, or the server does not have, is outside the scope of the checks.
func (d *diagnosis) addFailure(subject string, err error) {
	if err != nil && !errors.Is(err, sdk.ErrPermissionDenied) && status.Code(err) != codes.Unimplemented {
		d.gaps = append(d.gaps, subject+" were not checked: "+message(err))
	}
}

func (d diagnosis) simple(t *text) {
	for _, f := range d.Findings {
		t.printf("%s\n  %s\n", f.Problem, f.Remedy)
	}
	if len(d.Findings) == 0 {
		switch n := d.otherProblems(); {
		case len(d.gaps) > 0 && n > 0:
			t.printf("The check was incomplete. Problems that need attention: %d.\n", n)
		case len(d.gaps) > 0 && d.HiddenCritical > 0:
			t.printf("The check was incomplete.\n")
		case len(d.gaps) > 0:
			t.printf("%s\n", phrase.New("cluster.unchecked").Text)
		case slices.ContainsFunc(d.Problems, concernsCluster):
			t.printf("Problems that need attention: %d.\n", n)
		case n > 0:
			t.printf("The cluster itself is working. Problems that need attention: %d.\n", n)
		case d.HiddenCritical == 0:
			t.printf("%s\n", d.summary)
		}
	}
	if d.HiddenCritical > 0 {
		t.printf("%s\n", phrase.New("cluster.hidden", "count", d.HiddenCritical).Text)
	}
	printProblems(t, d.unprinted())
	printEach(t, "%s\n", slices.Concat(d.gaps, d.notes))
	if len(d.Findings) == 0 {
		if d.releases != "" {
			t.printf("The members run different releases with the same feature level: %s.\n", d.releases)
		}
		switch retention := strings.Join(d.Retention, ", "); retention {
		case "":
		case "0":
			t.printf("Automatic compaction is disabled; set --auto-compaction-retention auto so that old revisions do not fill the storage quota.\n")
		default:
			t.printf("Old revisions are compacted automatically (--auto-compaction-retention %s).\n", retention)
		}
	}
	printQuotas(t, d.Quotas)
	if f := d.QuotaHistory; f != nil {
		t.printf("%s\n  %s\n", f.Problem, f.Remedy)
	}
	for _, f := range d.Advice {
		t.printf("%s\n  %s\n", f.Problem, f.Remedy)
	}
}

func (d diagnosis) fields(t *text) {
	for _, f := range d.Findings {
		t.printf("\"Problem\" : %q\n\"Remedy\" : %q\n\n", f.Problem, f.Remedy)
	}
	if f := d.QuotaHistory; f != nil {
		t.printf("\"Problem\" : %q\n\"Remedy\" : %q\n\n", f.Problem, f.Remedy)
	}
	for _, n := range d.Quotas {
		if f := n.warning; f != nil {
			t.printf("\"Warning\" : %q\n\"Remedy\" : %q\n\n", f.Problem, f.Remedy)
		}
	}
	for _, p := range d.unprinted() {
		t.printf("\"Warning\" : %q\n\"Kind\" : %q\n\"Severity\" : %q\n\"Since\" : %q\n\"Cause\" : %q\n\"Remedy\" : %q\n\n",
			p.Problem.Text, p.Kind, p.Severity, p.Since.Format(time.RFC3339), p.Cause.Text, p.Remedy.Text)
	}
	if d.HiddenCritical > 0 {
		t.printf("\"HiddenCritical\" : %d\n\n", d.HiddenCritical)
	}
	for _, f := range d.Advice {
		t.printf("\"Advice\" : %q\n\"Remedy\" : %q\n\n", f.Problem, f.Remedy)
	}
}

// rootCause returns the dial error within err if there is one, and otherwise the whole message.
func rootCause(err error) string {
	text := message(err)
	if cause := strings.Trim(lastCause(text), " ()"); cause != "" {
		return cause
	}
	return text
}
