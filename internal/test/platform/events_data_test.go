//go:build linux

package platform

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"strings"
)

func dataEvents() []event {
	return []event{
		{name: "bad-service-files", run: badServiceFiles},
		{name: "oversized-value", run: oversizedValue},
		{name: "invalid-record", run: invalidRecord},
		{name: "many-instances", run: manyInstances, long: true},
	}
}

// badServiceFiles adds an oversized, an invalid and an empty file to a host's valid service files.
func badServiceFiles(w *world) {
	h := pick(w, w.hosts)
	w.logf("%s gets bad service files", h.name)
	files := map[string]string{
		"huge":    "{name: web, id: huge, ports: {http: 80}, meta: {notes: " + strings.Repeat("x", 2<<20) + "}}",
		"invalid": "{name: web, id: invalid, ports: {http: 80}, checks: [{htpp: /}]}",
		"empty":   "",
	}
	for name, content := range files {
		w.write(h.serviceFile(name), content)
	}
	h.badFiles = true
	w.during(nobody, func() {
		h.expectProblem("huge")
		h.expectProblem("invalid")
		w.flip(w.webOn(h))
		w.check()
		w.meanwhile()
	})
	for name := range files {
		w.must(os.Remove(w.path(h.serviceFile(name))))
	}
	h.badFiles = false
	if h.reloadIncomplete {
		h.reload()
	}
}

// oversizedValue stores a value that the remote cluster accepts, but that is too large for the link
// to write to the local cluster.
func oversizedValue(w *world) {
	const key, maxRequestBytes = "/config/oversized", 1536 << 10
	w.logf("put %s", key)
	w.remote.put(key, strings.Repeat("x", maxRequestBytes-200))
	w.link.skipsKey = true
	w.during(nobody, func() {
		w.changeIn(w.remote)
		w.check()
		w.expect("dc list names the key", func() error {
			_, out, err := w.link.status()
			if err == nil && !strings.Contains(out, key) {
				return fmt.Errorf("got %s", out)
			}
			return err
		})
		w.meanwhile()
	})
	w.link.skipsKey = false
	w.remote.delete(key)
	w.remote.compact()
}

// invalidRecord stores an undecodable instance record in both registries.
func invalidRecord(w *world) {
	const key = "/muster/v1/inst/default/web/invalid"
	value := pick(w, []string{"", "{", "null"})
	w.logf("put %q in %s", value, key)
	w.local.put(key, value)
	w.remote.put(key, value)
	w.during(nobody, func() {
		w.change()
		w.check()
	})
	w.local.delete(key)
	w.remote.delete(key)
}

// manyInstances adds and removes more instances than fit in one etcd transaction.
func manyInstances(w *world) {
	const count = 500
	h := pick(w, w.hosts)
	w.logf("%s gets %d more instances", h.name, count)
	if !w.enrolled() {
		w.local.grant(h.name, readWrite, servicePrefixes("batch")...)
	}
	file := []string{"services:"}
	for n := range count {
		file = append(file, fmt.Sprintf("- {name: batch, id: batch-%d, ports: {http: 80}, meta: {notes: %s}}", n, strings.Repeat("x", 200)))
	}
	expectCount := func(want int) {
		w.expect("the registry has all instances of batch", func() error {
			var service struct{ Instances []wireInstance }
			err := json.Unmarshal(w.local.call(http.MethodGet, "/v1/services/batch", "").body, &service)
			if err == nil && len(service.Instances) != want {
				return fmt.Errorf("got %d, want %d", len(service.Instances), want)
			}
			return err
		})
	}
	w.write(h.serviceFile("batch"), strings.Join(file, "\n"))
	w.flip(w.webOn(h))
	expectCount(count)
	w.check()
	w.meanwhile()
	w.must(os.Remove(w.path(h.serviceFile("batch"))))
	expectCount(0)
	w.local.compact()
}
