package ctl

import (
	"fmt"
	"strings"

	"github.com/musterhq/muster/cmd/internal/keysync"
)

// copyResult is the result of cp and mv.
type copyResult struct {
	keysync.CopyResult
	Error string `json:"error,omitempty"`

	move, prefix bool
}

func (r copyResult) verb() string {
	if r.move {
		return "Moved"
	}
	return "Copied"
}

func (r copyResult) simple(t *text) {
	if r.Keys == 0 {
		return // the error says why
	}
	switch {
	case r.Done() < r.Keys:
		t.printf("%s %d of %s from %s to %s%s.\n", r.verb(), r.Done(), keysync.Keys(r.Keys), r.From, r.To, r.details())
		if r.Unknown {
			t.printf("The last transaction got no response, so it may have been applied too.\n")
		}
		t.printf("To finish, repeat the command.\n")
	case r.prefix:
		t.printf("%s %s from %s to %s%s.\n", r.verb(), keysync.Keys(r.Keys), r.From, r.To, r.details())
	default:
		t.printf("%s %s to %s%s.\n", r.verb(), r.From, r.To, r.details())
	}
	for _, w := range r.Warnings {
		t.printf("Warning: %s.\n", w.String())
	}
}

// details returns what differs from one transaction that creates all keys, in parentheses.
func (r copyResult) details() string {
	var notes []string
	note := func(n int, what string) {
		if n > 0 && r.prefix {
			notes = append(notes, fmt.Sprint(n, " ", what))
		} else if n > 0 {
			notes = append(notes, what)
		}
	}
	note(r.Overwritten, "overwritten")
	note(r.Equal, "already there")
	if r.Transactions > 1 {
		notes = append(notes, fmt.Sprintf("in %d transactions", r.Transactions))
	}
	if len(notes) == 0 {
		return ""
	}
	return " (" + strings.Join(notes, ", ") + ")"
}

func (r copyResult) fields(t *text) {
	t.printf("\"Source\" : %q\n\"Destination\" : %q\n\"Keys\" : %d\n", r.From, r.To, r.Keys)
	t.printf("\"Created\" : %d\n\"Overwritten\" : %d\n\"Equal\" : %d\n", r.Created, r.Overwritten, r.Equal)
	t.printf("\"Transactions\" : %d\n\"Revision\" : %d\n", r.Transactions, r.Revision)
	for _, w := range r.Warnings {
		t.printf("\"Warning\" : %q\n", w.String())
	}
}
