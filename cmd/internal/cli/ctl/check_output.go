package ctl

import (
	"strings"

	"github.com/musterhq/muster/internal/diagnosis/phrase"
	"github.com/musterhq/muster/internal/registry/checkreason"
)

// sentence returns the text of p. In interactive use, it shortens the check's output that p quotes.
func (t *text) sentence(p phrase.Phrase) string {
	output := p.Args["output"]
	if !t.interactive || output == "" {
		return p.Text
	}
	return strings.Replace(p.Text, output, checkreason.Shorten(output), 1)
}
