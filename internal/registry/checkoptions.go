package registry

import (
	"fmt"
	"regexp"
	"strings"

	"golang.org/x/net/http/httpguts"
)

// CheckOptions are the settings that only some kinds of checks have. They must not be changed once
// the check runs.
type CheckOptions struct {
	// Method and Headers configure the request of an http check. The default method is GET.
	Method  string
	Headers map[string]string
	// Send is the body of an http check's request, or the datagram of a udp check.
	Send string
	// By default, an http check follows up to ten redirects within its host and port, unless Status
	// has a 3xx code. Redirects makes it follow them anywhere, and NoRedirects nowhere.
	Redirects   bool
	NoRedirects bool `json:",omitempty"`
	// Status lists the codes with which an http check passes, such as "200" or "3xx". The default
	// is 2xx.
	Status []string
	// Body is a regular expression that the first 64 KiB of an http or udp response must match.
	Body string
	// StoreBody stores the start of a failing http response's body in the registry, where everyone
	// who may read the service sees it. By default, only the check's own host shows the body.
	StoreBody bool `json:",omitempty"`
	// HideBody keeps the body out of the output on the check's own host too. It overrides StoreBody.
	HideBody bool
	// TLS configures an https check, and turns TLS on for a tcp or grpc check.
	TLS *CheckTLS
	// Command is the program of an exec check, with its arguments.
	Command []string
	// WarnCodes lists the exit codes with which an exec check warns instead of failing.
	WarnCodes []int `json:",omitempty"`
}

// CheckTLS holds a check's TLS settings.
type CheckTLS struct {
	// CA, Cert and Key name PEM files, which each probe reads again.
	CA         string `yaml:"ca"`
	Cert       string `yaml:"cert"`
	Key        string `yaml:"key"`
	ServerName string `yaml:"server_name"`
	SkipVerify bool   `yaml:"skip_verify"`
}

func (p *problems) checkOptions(kind CheckKind, o *CheckOptions) {
	isHTTP, hasPayload := kind == CheckHTTP, kind == CheckHTTP || kind == CheckUDP
	for _, f := range []struct {
		name        string
		given, fits bool
	}{
		{"method", o.Method != "", isHTTP},
		{"headers", len(o.Headers) > 0, isHTTP},
		{"redirects", o.Redirects, isHTTP},
		{"hide_body", o.HideBody || o.StoreBody, isHTTP},
		{"expect.status", len(o.Status) > 0, isHTTP},
		{"send", o.Send != "", hasPayload},
		{"expect.body", o.Body != "", hasPayload},
		{"tls", o.TLS != nil, isHTTP || kind == CheckTCP || kind == CheckGRPC},
		{"warn_codes", len(o.WarnCodes) > 0, kind == CheckExec},
	} {
		if f.given && !f.fits {
			p.add(f.name, fmt.Sprintf("doesn't apply to %s checks", kind), "remove it")
		}
	}
	if o.Method != "" && !httpguts.ValidHeaderFieldName(o.Method) {
		p.add("method", fmt.Sprintf("%q is not an HTTP method", clip(o.Method)), "use a method such as GET, HEAD or POST")
	}
	p.meta("headers", o.Headers)
	for _, name := range sortedKeys(o.Headers) {
		if !httpguts.ValidHeaderFieldName(name) || !httpguts.ValidHeaderFieldValue(o.Headers[name]) {
			p.add("headers", fmt.Sprintf("%q is not a valid header", clip(name)), "use a name without spaces and a single-line value")
		}
	}
	for _, s := range o.Status {
		if len(s) != 3 || s[0] < '1' || s[0] > '5' || s[1:] != "xx" && strings.Trim(s, "0123456789") != "" {
			p.add("expect.status", fmt.Sprintf("%q is not a status code", clip(s)), "use codes such as 200 or 3xx")
		}
	}
	for _, code := range o.WarnCodes {
		if code < 1 || code > 255 {
			p.add("warn_codes", fmt.Sprintf("%d is out of range", code), "use exit codes from 1 to 255")
		}
	}
	p.text("send", o.Send, MaxMetaValue)
	p.text("expect.body", o.Body, MaxText)
	if _, err := regexp.Compile(o.Body); err != nil {
		p.add("expect.body", clip(err.Error()), "use a valid regular expression")
	}
	if o.TLS != nil && (o.TLS.Cert == "") != (o.TLS.Key == "") {
		p.add("tls", "has only one of cert and key", "specify both or neither")
	}
}
