package ctl

import (
	"cmp"
	"crypto/x509"
	"fmt"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/identity/enroll"
)

// The values of caRow.State.
const (
	caCurrent  = "current"
	caNew      = "new"
	caRetiring = "retiring"
)

type caRow struct {
	Use     string        `json:"use"` // client or peer
	State   string        `json:"state"`
	Subject string        `json:"subject"`
	Pin     enroll.Digest `json:"pin"`
	Created time.Time     `json:"not_before"`
	Expires time.Time     `json:"not_after"`
}

func newCARow(use, state string, der []byte) caRow {
	c, err := x509.ParseCertificate(der)
	if err != nil {
		return caRow{Use: use, State: state, Subject: err.Error()}
	}
	return caRow{use, state, c.Subject.String(), enroll.KeyOf(c), c.NotBefore, c.NotAfter}
}

// trustResult is the result of "pki status", "pki rotate" and "pki adopt".
type trustResult struct {
	Phase        string           `json:"phase"`
	Generation   uint64           `json:"generation"`
	Lifetime     int64            `json:"lifetime_seconds"`
	CAs          []caRow          `json:"cas"`
	Exported     time.Time        `json:"exported,omitzero"`
	Lagging      []enroll.Laggard `json:"lagging"`
	LaggingTotal int              `json:"lagging_total"`
	Exposed      []string         `json:"exposed"`
	// summary, if set, is all that the simple format prints.
	summary string
}

func newTrustResult(s *enroll.Status) trustResult {
	t := &s.Trust
	r := trustResult{
		Phase: cmp.Or(string(t.Phase), "steady"), Generation: t.Generation, Lifetime: t.Lifetime / int64(time.Second), Exported: fromNanos(t.Exported),
		Lagging: append([]enroll.Laggard{}, s.Lagging...), LaggingTotal: s.LaggingTotal, Exposed: append([]string{}, s.Exposed...),
	}
	states := []string{caCurrent, caRetiring}
	if t.Phase == enroll.Trusting {
		states[1] = caNew
	}
	for i, a := range t.Trusted() {
		r.CAs = append(r.CAs, newCARow("client", states[i], a.Client), newCARow("peer", states[i], a.Peer))
	}
	return r
}

// rotationSteps describes the phases of a rotation.
var rotationSteps = map[enroll.Phase]string{
	enroll.Trusting: "step 1 of 3: machines are learning to trust the new CAs",
	enroll.Issuing:  "step 2 of 3: machines are getting certificates from the new CAs",
}

func (r trustResult) rows() (rows [][]string) {
	add := func(label, value string) { rows = append(rows, []string{label, value}) }
	add("Rotation", cmp.Or(rotationSteps[enroll.Phase(r.Phase)], "none in progress"))
	add("Generation", fmt.Sprint(r.Generation))
	add("Lifetime", inDays(time.Duration(r.Lifetime)*time.Second))
	for _, ca := range r.CAs {
		add("CA", fmt.Sprintf("%s %s CA %s, expires %s, pin %.16s", ca.State, ca.Use, ca.Subject, ca.Expires.Format(time.DateOnly), ca.Pin))
	}
	add("Exported", cmp.Or(localTime("", r.Exported), "never; save the CA keys with 'muster ctl pki export FILE'"))
	if len(r.Exposed) > 0 {
		add("Exposed", "removed members may still have the CA keys ("+strings.Join(r.Exposed, ", ")+"); run 'muster ctl pki rotate'")
	}
	for _, l := range r.Lagging {
		add("Lagging", l.User+" "+l.Reason)
	}
	if more := r.LaggingTotal - len(r.Lagging); more > 0 {
		add("Lagging", fmt.Sprintf("and %d more", more))
	}
	return rows
}

func (r trustResult) simple(t *text) {
	if r.summary != "" {
		t.printf("%s\n", r.summary)
		return
	}
	for _, row := range r.rows() {
		t.printf("%-12s%s\n", row[0]+":", row[1])
	}
}

func (r trustResult) fields(t *text) {
	for _, row := range r.rows() {
		t.printf("%q : %q\n", row[0], row[1])
	}
}

func (r trustResult) table() (header []string, rows [][]string) {
	return []string{"property", "value"}, r.rows()
}

type lifetimeResult struct{ lifetime time.Duration }

func (r lifetimeResult) seconds() int64 { return int64(r.lifetime / time.Second) }
func (r lifetimeResult) simple(t *text) { t.printf("%s\n", inDays(r.lifetime)) }
func (r lifetimeResult) fields(t *text) { t.printf("\"LifetimeSeconds\" : %d\n", r.seconds()) }
func (r lifetimeResult) json(bool) any  { return map[string]int64{"lifetime_seconds": r.seconds()} }

type addressesResult struct {
	Addresses []string `json:"addresses"`
}

func (r addressesResult) simple(t *text) { printEach(t, "%s\n", r.Addresses) }
func (r addressesResult) fields(t *text) { printEach(t, "\"Address\" : %q\n", r.Addresses) }

// inDays formats d as a number of days if it is a whole number of them.
func inDays(d time.Duration) string {
	const day = 24 * time.Hour
	if d > 0 && d%day == 0 {
		return fmt.Sprintf("%dd", d/day)
	}
	return d.String()
}

// keyFileResult is the result of "pki export".
type keyFileResult struct {
	File       string        `json:"file"`
	Pin        enroll.Digest `json:"pin"`
	Generation uint64        `json:"generation"`
}

func (r keyFileResult) simple(t *text) { t.printf("CA keys saved, encrypted, in %s\n", r.File) }

func (r keyFileResult) fields(t *text) {
	t.printf("\"File\" : %q\n\"Pin\" : %q\n\"Generation\" : %d\n", r.File, r.Pin, r.Generation)
}
