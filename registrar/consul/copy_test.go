package consul

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/registry/consuldef"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/registrar"
)

// inConsul returns the service web and a report for its check, as a program has just written them.
func (r *rig) inConsul(port int, status string) (service, report consuldef.Original) {
	r.pass(time.Second)
	service = consuldef.Original{
		Kind: consuldef.KindService, Service: "web", Written: time.Now(),
		Definition: fmt.Appendf(nil, `{"ID":"web","Service":"web","Port":%d,"Tags":[]}`, port),
		Checks:     []json.RawMessage{[]byte(`{"CheckID":"service:web","TTL":"1h"}`)},
	}
	report = consuldef.Original{Subject: reportFor("web", "service:web"), Written: time.Now(), Status: status}
	r.pass(time.Second)
	return service, report
}

func (r *rig) copyAll(originals ...consuldef.Original) string {
	result := must.Get(r.api.Load().Copy(context.WithValue(r.Context(), tokenKey{}, ""), originals))
	r.pass(2 * time.Second)
	return strings.Join(append(result.Changes, result.Problems...), "; ")
}

func TestACopyYieldsToClientsUntilTheyGoBack(t *testing.T) {
	const register = `PUT agent/service/register {"Name":"web","Port":2,"Check":{"TTL":"1h","Status":"passing"}}`
	for name, c := range map[string]struct{ before, after, want string }{
		"moved before the copy": {before: register, want: `"Port":2`},
		"registers again":       {after: register, want: `"Port":2`},
		"only reports":          {after: "PUT agent/check/pass/service:web", want: `"Port":1`},
		"deregisters":           {after: "PUT agent/service/deregister/web", want: "!Port"},
	} {
		for _, goesBack := range []bool{false, true} {
			t.Run(fmt.Sprint(name, " ", goesBack), func(t *testing.T) {
				inBubble(t, func(r *rig) {
					service, report := r.inConsul(1, "passing")
					for _, request := range []string{c.before, c.after} {
						if request != "" {
							r.do(request).is(200)
						}
						r.copyAll(service, report)
					}
					r.stop()
					r.start()
					report.Status = "critical" // the TTL has expired in Consul
					r.copyAll(service, report)
					r.do("GET health/service/web?passing").is(200, c.want)

					want := c.want
					if goesBack {
						r.copyAll(r.inConsul(3, "warning"))
						r.do("GET health/service/web").is(200, `"Port":3`, `"Status":"warning"`)
						want = "!Port"
					}
					r.copyAll()
					r.do("GET health/service/web").is(200, want)
				})
			})
		}
	}
}

func TestACopyChangesOnlyWithEvidence(t *testing.T) {
	inBubble(t, func(r *rig) {
		service, report := r.inConsul(1, "passing")
		script := service
		script.Checks = []json.RawMessage{[]byte(`{"CheckID":"a","ScriptArgs":["/bin/true"],"Interval":"1s"}`)}
		unknown := consuldef.Original{Subject: service.Subject, Incomplete: true}
		for _, step := range []struct {
			original consuldef.Original
			want     string
		}{{service, "copied"}, {service, ""}, {unknown, ""}} {
			if got, _, _ := strings.Cut(r.copyAll(step.original, report), " "); got != step.want {
				r.Errorf("the result begins with %q, want %q", got, step.want)
			}
			r.stop()
			r.start()
			r.do("GET health/service/web?passing").is(200, `"Port":1`)
		}

		if got := r.copyAll(script, report); !strings.Contains(got, "leave it out") {
			r.Errorf("a script check gave %q", got)
		}
		r.do("GET health/service/web").is(200, "!Port")
	})
}

func TestSlowRegistrationsDoNotHoldUpHeartbeats(t *testing.T) {
	inBubble(t, func(r *rig) {
		service, report := r.inConsul(1, "passing")
		all := []consuldef.Original{service, report}
		for i := range 3 {
			o := consuldef.Original{Definition: fmt.Appendf(nil, `{"Service":"s%d"}`, i)}
			o.Kind, o.Service = consuldef.KindService, fmt.Sprint("s", i)
			all = append(all, o)
		}
		api := r.api.Load()
		api.cfg.MayWrite = func(context.Context, string) error {
			<-time.After(copyTime)
			return nil
		}

		for left := 3; left >= 0; left-- {
			if got := must.Get(api.Copy(r.Context(), all)); len(got.Changes) != 1 || got.More != (left > 0) {
				r.Fatalf("got %+v, with %d services left", got, left)
			}
			r.do("GET agent/health/service/id/web").is(200)
		}
	})
}

func TestACopyEndsOnlyItsOwnMaintenance(t *testing.T) {
	inBubble(t, func(r *rig) {
		service, report := r.inConsul(1, "passing")
		for _, c := range [][2]string{{"web", "service/maintenance/web"}, {"", "maintenance"}} {
			maintenance := consuldef.Original{
				Kind:    consuldef.KindMaintenance,
				Service: c[0],
			}
			r.copyAll(service, report, maintenance)
			r.do("GET health/service/web?passing").is(200, "!Port")
			r.copyAll(service, report)
			r.do("GET health/service/web?passing").is(200, "Port")

			r.do("PUT agent/" + c[1] + "?enable=true").is(200)
			r.copyAll(service, report, maintenance)
			r.copyAll(service, report)
			r.do("GET health/service/web?passing").is(200, "!Port")
			r.do("PUT agent/" + c[1] + "?enable=false").is(200)
		}
	})
}

func TestMaintenanceOfAnotherSourcesServiceLastsAsLongAsTheService(t *testing.T) {
	inBubble(t, func(r *rig) {
		define := func(services ...registrar.ServiceConfig) {
			if err := r.cfg.Registrar.Set("files", services); err != nil {
				r.Fatal(err)
			}
			r.pass(2 * reapEvery)
		}
		db := registrar.ServiceConfig{Foreign: true, Name: "db", ID: "db", Consul: new(consuldef.Service)}
		define(db)
		r.do("PUT agent/service/maintenance/db?enable=true", "X-Consul-Token", "default/web").is(403)
		r.do("PUT agent/service/maintenance/db?enable=true&reason=disk").is(200)

		r.stop()
		r.start()
		r.pass(2 * reapEvery)
		define(db)
		r.do("GET health/service/db").is(200, "_service_maintenance:db", "disk")
		define()
		define(db)
		r.do("GET health/service/db?passing").is(200, `"ID":"db"`)
	})
}

func TestVersion1OfTheCopiesAndMaintenanceFilesOpens(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.do(`PUT agent/service/register {"Name":"copied"}`).is(200)
		r.do(`PUT agent/service/register {"Name":"moved"}`).is(200)
		r.stop()
		for name, text := range map[string]string{
			"consul-copies.json": `{"version":1,"subjects":{"a":{"kind":"service","service":"copied"},
				"b":{"kind":"service","service":"moved","taken":"2000-01-01T00:00:00Z"}}}`,
			"consul-maintenance.json": `{"version":1,"services":{"default/moved/h1-moved":
				{"ref":{"NS":"default","Svc":"moved","ID":"h1-moved"},"source":"files","reason":"disk"}}}`,
		} {
			if err := os.WriteFile(filepath.Join(r.dir, name), []byte(text), 0o600); err != nil {
				r.Fatal(err)
			}
		}

		r.start()
		r.copyAll()
		r.do("GET health/state/any").is(200, "!copied", "_service_maintenance:moved", "disk")
	})
}
