package ctl

import (
	"maps"
	"strings"

	"github.com/musterhq/muster/internal/base/lazyregexp"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
	"github.com/musterhq/muster/internal/diagnosis/problem"
)

// mentionStart matches the text with which a mention begins in a chat system.
var mentionStart = lazyregexp.New(`(?i)` + strings.Join([]string{
	`<\s*(?:[!@#]|at\b|users/|chat-user)`, // Slack, Discord, Teams and Google Chat
	`(?:\B|_)@`,                           // Mattermost and Slack; ann@example.com is no mention
	`@(?:everyone|here|channel|all\b)`,    // Discord finds these even within a word
	`&(?:#|commat;)`,                      // Markdown decodes character references
}, "|"))

// mentionBreaker makes visible changes, because a chat system may strip invisible characters.
var mentionBreaker = strings.NewReplacer("<", "‹", "@", "(at)", "&", "& ")

func breakMentions(text string) string {
	return mentionStart.ReplaceAllStringFunc(text, mentionBreaker.Replace)
}

// withoutMentions returns p with phrases that notify nobody when they are posted to a chat. They
// quote check output, reasons and names, which any owner of a service can choose.
func withoutMentions(p problem.Problem) problem.Problem {
	for _, part := range []*phrase.Phrase{&p.Problem, &p.Cause, &p.Remedy} {
		part.Text, part.Args = breakMentions(part.Text), maps.Clone(part.Args)
		for name, value := range part.Args {
			part.Args[name] = breakMentions(value)
		}
	}
	return p
}
