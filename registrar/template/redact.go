package template

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"text/template"

	"github.com/musterhq/muster/internal/base/lazyregexp"
	"github.com/musterhq/muster/sdk"
)

// A template may read secrets with the agent's permissions, but its errors go to the log and to the
// agent's status. This file keeps the values of keys out of those errors.

// hideInput wraps a parser so that its error does not quote the input.
func hideInput[T any](want string, parse func(string) (T, error)) func(string) (T, error) {
	return func(s string) (T, error) {
		v, err := parse(s)
		if err != nil {
			return v, fmt.Errorf("the value (%d bytes) is not %s", len(s), want)
		}
		return v, nil
	}
}

// quotesValue matches the errors of text/template that print an operand. Its first group is the
// text before the operand.
var quotesValue = lazyregexp.New(
	`(?s)(range can't iterate over|can't use|non-comparable types?|index out of range:|invalid slice index:) .*`)

const hidden = "[value]"

// word matches a run of the characters used in names, tokens and base64. Runs shorter than four
// characters are too common to identify a secret.
var (
	word   = lazyregexp.New(`[\pL\pN_+-]{4,}`)
	quoted = lazyregexp.New(`"(?:[^"\\]|\\.)*"`)
)

// redactOnly is an empty span, under which a redactor gets values that are not those of a key.
var redactOnly = span{key: "/", end: "/"}

// A redactor removes secrets from messages. It treats the values of all keys that a rendering has
// read as secrets.
type redactor struct {
	template *template.Template
	read     map[span][]sdk.KV
	// output is the rendered file, in which values may appear encoded. It may be nil.
	output []byte
}

// secrets returns the words to hide. These are the words in the values that the template read from
// keys. If the template read any values, all words in the rendered file are hidden too. Words that
// appear in the template's own text are never hidden.
func (r redactor) secrets() map[string]bool {
	words := map[string]bool{}
	add := func(text []byte) {
		for _, w := range word.FindAll(text, -1) {
			words[string(w)] = true
		}
	}
	for _, kvs := range r.read {
		for _, kv := range kvs {
			add(kv.Value)
		}
	}
	if len(words) > 0 {
		add(r.output)
	}
	for _, w := range word.FindAllString(r.source(), -1) {
		delete(words, w)
	}
	return words
}

// source returns the names and the text of the template and of all templates that it defines.
func (r redactor) source() string {
	var b strings.Builder
	if r.template != nil {
		for _, t := range r.template.Templates() {
			if t.Tree != nil {
				fmt.Fprintln(&b, t.Name(), t.Root)
			}
		}
	}
	return b.String()
}

// renderError returns the rendering error err with any quoted values hidden.
func (r redactor) renderError(err error) error {
	unknown, waiting := errors.AsType[unknownError](err)
	if _, failed := errors.AsType[template.ExecError](err); !failed && !waiting {
		return err
	}
	if waiting {
		return unknownError(r.hideQuoted(string(unknown)))
	}
	return errors.New(r.hideQuoted(quotesValue.ReplaceAllString(err.Error(), "$1 "+hidden)))
}

// hideQuoted hides the quoted strings of a message if the template has read any values. A template
// function may have transformed a value in any way, so only strings that appear in the template's
// text are left visible.
func (r redactor) hideQuoted(message string) string {
	readValues := false
	for _, kvs := range r.read {
		readValues = readValues || len(kvs) > 0
	}
	return quoted.ReplaceAllStringFunc(message, func(q string) string {
		if readValues && !strings.Contains(r.source(), strings.Trim(q, `"/`)) {
			return hidden
		}
		return q
	})
}

// withValues returns a copy of read that also holds the values of more.
func withValues(read, more map[span][]sdk.KV) map[span][]sdk.KV {
	all := map[span][]sdk.KV{}
	maps.Copy(all, read)
	for s, kvs := range more {
		all[s] = slices.Concat(all[s], kvs)
	}
	return all
}

// hideSecrets returns the start of a command's output. It hides words that come from the values of
// keys.
func hideSecrets(out string, redactors ...redactor) string {
	secrets := map[string]bool{}
	for _, r := range redactors {
		maps.Copy(secrets, r.secrets())
	}
	return word.ReplaceAllStringFunc(out[:min(len(out), 4<<10)], func(w string) string {
		if containsSecret(w, secrets) {
			return hidden
		}
		return w
	})
}

// containsSecret reports whether the word w is one of the secrets or contains a long secret. The
// second case arises when a template joins text to a value, as in "token_" + value.
func containsSecret(w string, secrets map[string]bool) bool {
	const long = 8
	if secrets[w] {
		return true
	}
	for secret := range secrets {
		if len(secret) >= long && strings.Contains(w, secret) {
			return true
		}
	}
	return false
}
