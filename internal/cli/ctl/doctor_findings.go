package ctl

import (
	"strings"

	"github.com/musterhq/muster/internal/inspect/doctor"
)

// A finding is a problem and its remedy.
type finding struct {
	Problem string `json:"problem"`
	Remedy  string `json:"remedy"`
}

// A diagnosis is the result of the doctor command. Its findings are ordered by decreasing severity.
type diagnosis struct {
	Findings []finding `json:"findings"`
	// Retention lists the distinct values of --auto-compaction-retention among the members.
	Retention []string    `json:"auto_compaction_retention,omitempty"`
	Quotas    []quotaNote `json:"quotas,omitempty"`
	// QuotaHistory, if set, warns that old revisions can fill the store despite the prefix quotas.
	QuotaHistory *finding `json:"quota_history,omitempty"`
	summary      string
}

func diagnose(e *doctor.Exam) diagnosis {
	summary, troubles := e.Diagnose()
	d := diagnosis{Findings: []finding{}, Retention: e.Retentions(), summary: summary.Text}
	for _, t := range troubles {
		d.Findings = append(d.Findings, finding{t.Problem.Text, t.Remedy.Text})
	}
	return d
}

func (d diagnosis) simple(t *text) {
	for _, f := range d.Findings {
		t.printf("%s\n  %s\n", f.Problem, f.Remedy)
	}
	if len(d.Findings) == 0 {
		t.printf("%s\n", d.summary)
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
}

func (d diagnosis) fields(t *text) {
	for _, f := range d.Findings {
		t.printf("\"Problem\" : %q\n\"Remedy\" : %q\n\n", f.Problem, f.Remedy)
	}
	if f := d.QuotaHistory; f != nil {
		t.printf("\"Problem\" : %q\n\"Remedy\" : %q\n\n", f.Problem, f.Remedy)
	}
	for _, n := range d.Quotas {
		if f, warn := n.finding(); warn {
			t.printf("\"Warning\" : %q\n\"Remedy\" : %q\n\n", f.Problem, f.Remedy)
		}
	}
}
func (d diagnosis) json(bool) any { return d }

// rootCause returns the dial error within err if there is one, and otherwise the whole message.
func rootCause(err error) string {
	text := message(err)
	if cause := strings.Trim(lastCause(text), " ()"); cause != "" {
		return cause
	}
	return text
}
