package ctl

import (
	"cmp"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/identity/profile"
)

// renewableNote follows the date of an enrolled identity's certificate, which a reader might
// otherwise take for the end of its access.
const renewableNote = " (renewable after expiry)"

// profileResult is the result of "enroll", "profile show" and "profile renew".
type profileResult struct {
	Name       string    `json:"name"`
	Directory  string    `json:"directory"`
	Identity   string    `json:"identity,omitempty"`
	Roles      []string  `json:"roles,omitempty"`
	Endpoints  []string  `json:"endpoints,omitempty"`
	Expires    time.Time `json:"expires,omitzero"`
	Renews     time.Time `json:"renews,omitzero"`
	Generation uint64    `json:"generation,omitempty"`
	CA         string    `json:"cacert,omitempty"`
	Cert       string    `json:"cert,omitempty"`
	Key        string    `json:"key,omitempty"`
	Problem    string    `json:"problem,omitempty"`
}

func newProfileResult(p *profile.Profile) profileResult {
	r := profileResult{
		Name: profile.Name(p.Dir()), Directory: p.Dir(), Identity: p.User(), Roles: p.Rights().Roles, Endpoints: p.Endpoints(),
		Expires: p.NotAfter().UTC(), Renews: p.Due().Truncate(time.Second).UTC(), Generation: p.Generation(),
	}
	r.CA, r.Cert, r.Key = p.Files()
	if err := p.Problem(); err != nil {
		r.Problem = err.Error()
	}
	return r
}

func (r profileResult) simple(t *text) {
	for _, line := range [][2]string{
		{"Profile", r.Directory},
		{"Identity", r.Identity},
		{"Roles", cmp.Or(strings.Join(r.Roles, ", "), "none")},
		{"Endpoints", strings.Join(r.Endpoints, ",")},
		{"Expires", localTime("", r.Expires)}, // scripts read this line
		{"Access", "until the identity is revoked"},
		{"Cert", localTime("expires ", r.Expires) + renewableNote},
		{"Renews", "when used after " + localTime("", r.Renews)},
		{"CA file", r.CA},
		{"Cert file", r.Cert},
		{"Key file", r.Key},
		{"Problem", r.Problem},
	} {
		if line[1] != "" {
			t.printf("%-10s %s\n", line[0]+":", line[1])
		}
	}
}

func (r profileResult) fields(t *text) {
	t.printf("\"Name\" : %q\n\"Directory\" : %q\n\"Identity\" : %q\n", r.Name, r.Directory, r.Identity)
	rightsRow{Roles: r.Roles}.printFields(t)
	printEach(t, "\"Endpoint\" : %q\n", r.Endpoints)
	t.printf("\"Expires\" : %q\n\"Renews\" : %q\n\"Generation\" : %d\n", localTime("", r.Expires), localTime("", r.Renews), r.Generation)
	t.printf("\"CACert\" : %q\n\"Cert\" : %q\n\"Key\" : %q\n\"Problem\" : %q\n\n", r.CA, r.Cert, r.Key, r.Problem)
}

type profileRow struct {
	profileResult
	Active bool `json:"active"` // used by a command without --endpoints
}

// profilesResult is the result of "profile list".
type profilesResult struct {
	Profiles []profileRow `json:"profiles"`
}

func (r profilesResult) simple(t *text) { t.list(r) }

func (r profilesResult) fields(t *text) {
	for _, row := range r.Profiles {
		t.printf("\"Active\" : %t\n", row.Active)
		row.fields(t)
	}
}

func (r profilesResult) table() (header []string, rows [][]string) {
	for _, p := range r.Profiles {
		active := "-"
		if p.Active {
			active = stateActive
		}
		rows = append(rows, []string{
			p.Name, active, cmp.Or(p.Identity, "-"), cmp.Or(strings.Join(p.Endpoints, ","), "-"),
			cmp.Or(localTime("", p.Expires), "-"), cmp.Or(p.Problem, "-"),
		})
	}
	return []string{"name", "active", "identity", "endpoints", "certificate expires", "problem"}, rows
}
