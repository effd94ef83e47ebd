package ctl

import (
	"github.com/musterhq/muster/cmd/internal/inspect/valuediff"
	"github.com/musterhq/muster/cmd/internal/support/terminal"
	"github.com/musterhq/muster/internal/base/redact"
	"github.com/musterhq/muster/internal/client/rollout"
)

// A concealer removes a setting's values from its readers' errors, unless the output goes to a
// terminal. Whoever reads a job's log may have no right to the key. The zero value removes nothing.
type concealer struct {
	secrets, lines []string          // see valuediff.Quotable
	done           map[string]string // many readers report the same error; nil on a terminal
}

// newConcealer returns a concealer for the values of s, and for one that is about to be offered.
func newConcealer(v *invocation, s rollout.Status, next []byte) concealer {
	if v.results.terminal && terminal.Is(v.err) {
		return concealer{}
	}
	values := [][]byte{s.Stored.Data, next}
	if s.Offer != nil {
		values = append(values, s.Offer.Value)
	}
	c := concealer{done: map[string]string{}}
	for _, value := range values {
		secrets, lines := valuediff.Quotable(value)
		c.secrets, c.lines = append(c.secrets, secrets...), append(c.lines, lines...)
	}
	return c
}

func (c concealer) readerError(text string) string {
	if c.done == nil {
		return text
	}
	if _, ok := c.done[text]; !ok {
		concealed := redact.Echoes(text, c.secrets, c.lines...)
		if concealed != text {
			concealed += " (values removed; the reader's log has the whole error)"
		}
		c.done[text] = concealed
	}
	return c.done[text]
}

// reason conceals the reason for a withdrawal.
func (c concealer) reason(text string) string { return rollout.EditError(text, c.readerError) }

// status conceals the errors in s, which must be the status that c was made for.
func (c concealer) status(s *rollout.Status) {
	if c.done == nil {
		return
	}
	if s.Offer != nil {
		s.Offer.Failure = c.reason(s.Offer.Failure)
	}
	for i := range s.Readers {
		r := &s.Readers[i]
		if r.Refusal != "" && (s.Offer == nil || r.Step < s.Offer.ID) {
			r.Refusal = rollout.HiddenError // the value that it may quote is no longer known
		} else {
			r.Refusal = c.readerError(r.Refusal)
		}
		r.Error = c.readerError(r.Error)
	}
}
