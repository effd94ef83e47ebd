package ctl

import (
	"slices"

	"github.com/musterhq/muster/cmd/internal/inspect/valuediff"
	"github.com/musterhq/muster/cmd/internal/support/terminal"
	"github.com/musterhq/muster/internal/base/redact"
	"github.com/musterhq/muster/internal/client/rollout"
)

// A concealer removes a setting's values from its readers' errors, unless the output goes to a
// terminal. Whoever reads a job's log may have no right to the key. The zero value removes nothing.
type concealer struct {
	secrets []string
	done    map[string]string // many readers report the same error; nil on a terminal
}

// newConcealer returns a concealer for the values of s, and for one that is about to be offered.
func newConcealer(v *invocation, s rollout.Status, next []byte) concealer {
	if v.results.terminal && terminal.Is(v.err) {
		return concealer{}
	}
	secrets := slices.Concat(valuediff.Quotable(s.Stored.Data), valuediff.Quotable(next))
	if s.Offer != nil {
		secrets = append(secrets, valuediff.Quotable(s.Offer.Value)...)
	}
	return concealer{secrets, map[string]string{}}
}

func (c concealer) readerError(text string) string {
	if c.done == nil {
		return text
	}
	if _, ok := c.done[text]; !ok {
		c.done[text] = redact.Echoes(text, c.secrets)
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
