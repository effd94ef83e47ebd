package probe

import (
	"net/http"
	"net/url"
	"strings"

	"github.com/musterhq/muster/internal/base/lazyregexp"
	"github.com/musterhq/muster/internal/base/redact"
	"github.com/musterhq/muster/internal/base/termescape"
)

// minPart is the minimum length of a request body, or of the text after a colon, that counts as a
// secret. Shorter ones are mostly words such as "ping", or ports.
const minPart = 6

// conceal removes control characters and the request's secrets from text. The text comes from the
// service, which may echo those secrets. last is the URL of the last request.
func (a *attempt) conceal(text string, last *url.URL) string {
	secrets := urlSecrets(last)
	if first, err := url.Parse(a.Target); err == nil {
		secrets = append(secrets, urlSecrets(first)...)
	}
	secrets = append(secrets, redact.Parts(a.Options.Send)...)
	if send := strings.TrimSpace(a.Options.Send); len(send) >= minPart {
		secrets = append(secrets, send)
	}
	// These values are often ordinary words, so only exact copies of them are removed.
	var plain []string
	for name, value := range a.Options.Headers {
		switch name = http.CanonicalHeaderKey(name); {
		case name == "Host":
		case strings.HasPrefix(name, "Accept") || name == "Content-Type" || name == "User-Agent":
			plain = append(plain, value)
		default:
			secrets = append(secrets, valueSecrets(value)...)
		}
	}
	return redact.Echoes(termescape.Strip(text), secrets, plain...)
}

// quotedSymbol matches a symbol that is escaped in a regular expression.
var quotedSymbol = lazyregexp.New(`\\([[:punct:]])`)

// concealedPattern returns the pattern that the response must match, without the request's secrets.
func (a *attempt) concealedPattern(last *url.URL) string {
	// Backslashes would keep a secret from being recognized, so they are dropped if there is one.
	bare := termescape.Strip(quotedSymbol.ReplaceAllString(a.Options.Body, "$1"))
	if concealed := a.conceal(bare, last); concealed != bare {
		return concealed
	}
	return a.conceal(a.Options.Body, last)
}

func urlSecrets(u *url.URL) []string {
	password, _ := u.User.Password()
	secrets := []string{u.User.Username(), password}
	for _, value := range redact.Secrets(u) {
		secrets = append(secrets, valueSecrets(value)...)
	}
	return secrets
}

// valueSecrets returns the value of a header or query parameter, and the parts of it that a service
// may show separately.
func valueSecrets(value string) []string {
	// The second secret is the part that follows a scheme such as "Bearer".
	secrets := []string{value, value[strings.IndexByte(value, ' ')+1:]}
	secrets = append(secrets, redact.Parts(value)...)
	if _, password, _ := strings.Cut(value, ":"); len(password) >= minPart { // as in "ID:PASSWORD"
		secrets = append(secrets, password)
	}
	q := http.Request{Header: http.Header{"Authorization": {value}}}
	if name, password, ok := q.BasicAuth(); ok {
		secrets = append(secrets, name, password)
	}
	// Cookies and authorization parameters have the form name=value.
	for _, pair := range strings.FieldsFunc(value, func(r rune) bool { return r == ';' || r == ',' }) {
		secrets = append(secrets, strings.Trim(pair[strings.IndexByte(pair, '=')+1:], `" `))
	}
	return secrets
}
