package template

import (
	"errors"
	"fmt"
	"regexp"
	"strings"
	"text/template"

	"github.com/musterhq/muster/sdk"
)

// A template may read secrets with the agent's permissions, while its errors go to the log and to
// the agent's status. This file keeps values out of those errors.

// private wraps a parser so that its error does not quote the input.
func private[T any](want string, parse func(string) (T, error)) func(string) (T, error) {
	return func(s string) (T, error) {
		v, err := parse(s)
		if err != nil {
			return v, fmt.Errorf("the value (%d bytes) is not %s", len(s), want)
		}
		return v, nil
	}
}

// quotesValue matches the errors of text/template that print an operand, up to the operand.
var quotesValue = regexp.MustCompile(`(?s)(range can't iterate over|can't use|non-comparable types?|index out of range:|invalid slice index:) .*`)

// withoutValues returns an error of a rendering without the values that it quotes.
func withoutValues(err error, read map[span][]sdk.KV) error {
	if err == nil {
		return nil
	}
	if unknown, ok := errors.AsType[unknownError](err); ok {
		return unknownError(hideQuoted(string(unknown), read))
	}
	if _, ok := errors.AsType[template.ExecError](err); !ok {
		return err
	}
	return errors.New(hideQuoted(quotesValue.ReplaceAllString(err.Error(), "$1 "+hidden), read))
}

const hidden = "[value]"

// minSecret is the length below which a value is too common to be recognised in a message.
const minSecret = 4

// hideQuoted hides the values that were passed to a function which quotes its argument, such as the
// name of a key or a service.
func hideQuoted(message string, read map[span][]sdk.KV) string {
	for _, kvs := range read {
		for _, kv := range kvs {
			if len(kv.Value) >= minSecret && len(kv.Value) <= len(message) {
				quoted := fmt.Sprintf("%q", kv.Value)
				message = strings.ReplaceAll(message, quoted, hidden)
			}
		}
	}
	return message
}

// word matches what a program that rejects a file is likely to quote from it.
var word = regexp.MustCompile(`[^\s"'` + "`" + `,;:=(){}\[\]<>]+`)

// hideWords hides each word of a command's output that occurs in one of the values.
func hideWords(output string, read map[span][]sdk.KV) string {
	secret := map[string]bool{}
	for _, w := range word.FindAllString(output, -1) {
		if len(w) >= minSecret {
			secret[w] = false
		}
	}
	for _, kvs := range read {
		for _, kv := range kvs {
			value := string(kv.Value)
			for _, w := range word.FindAllString(value, -1) {
				if _, printed := secret[w]; printed {
					secret[w] = true
				}
			}
			if value = strings.TrimSpace(value); len(value) >= 2*minSecret {
				output = strings.ReplaceAll(output, value, hidden) // it may be part of a longer word
			}
		}
	}
	return word.ReplaceAllStringFunc(output, func(w string) string {
		if secret[w] {
			return hidden
		}
		return w
	})
}
