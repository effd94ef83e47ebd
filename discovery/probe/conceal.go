package probe

import (
	"net/http"
	"net/url"
	"strings"

	"github.com/musterhq/muster/internal/redact"
	"github.com/musterhq/muster/internal/termescape"
)

// conceal removes control characters and the request's secrets from text. The text comes from the
// service, which may echo those secrets. last is the URL of the last request.
func (a *attempt) conceal(text string, last *url.URL) string {
	secrets := urlSecrets(last)
	if first, err := url.Parse(a.Target); err == nil {
		secrets = append(secrets, urlSecrets(first)...)
	}
	// These values are often ordinary words, so only exact copies of them are removed.
	plain := []string{a.Options.Send}
	for name, value := range a.Options.Headers {
		switch name = http.CanonicalHeaderKey(name); {
		case name == "Host":
		case strings.HasPrefix(name, "Accept") || name == "Content-Type" || name == "User-Agent":
			plain = append(plain, value)
		default:
			secrets = append(secrets, headerSecrets(value)...)
		}
	}
	return redact.Values(redact.Echoes(termescape.Strip(text), secrets), plain)
}

func urlSecrets(u *url.URL) []string {
	password, _ := u.User.Password()
	return append(redact.Secrets(u), u.User.Username(), password)
}

// headerSecrets returns a header's value, and the parts of it that a service may show separately.
func headerSecrets(value string) []string {
	// The second secret is the part that follows a scheme such as "Bearer".
	secrets := []string{value, value[strings.IndexByte(value, ' ')+1:]}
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
