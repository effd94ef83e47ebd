package consul

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/registrar"
	"github.com/musterhq/muster/sdk"
)

const tokenHeader = "X-Consul-Token"

func (r *rig) restart(downtime time.Duration) {
	r.stop()
	r.pass(downtime)
	r.start()
}

func (r *rig) wantProblems(parts ...string) {
	r.Helper()
	got := r.api.Load().Problems()
	if len(got) != len(parts) {
		r.Fatalf("got problems %q, want %q", got, parts)
	}
	for i, part := range parts {
		if !strings.Contains(got[i], part) {
			r.Errorf("got problem %q, want %q", got[i], part)
		}
	}
}

func (r *rig) noError(err error) {
	r.Helper()
	if err != nil {
		r.Fatal(err)
	}
}

// breakDisk makes every save fail until the returned function is called.
func (r *rig) breakDisk() (repair func()) {
	r.noError(os.MkdirAll(filepath.Join(r.cfg.File+".tmp", "x"), 0o700))
	return func() { r.noError(os.RemoveAll(r.cfg.File + ".tmp")) }
}

func TestReportKeepsItsDeadlineAcrossRestarts(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.do(`PUT agent/service/register {"Name":"web","Port":80,"Check":{"TTL":"2m"}}`).is(200)
		r.do("PUT agent/check/pass/service:web?note=fine").is(200)
		r.restart(time.Minute)
		r.do("GET health/service/web?passing").is(200, `"ID":"web"`)
		r.do("GET agent/checks").is(200, `"Output":"fine"`)
		r.pass(time.Minute)
		r.do("GET health/service/web?passing").is(200, "=[]")
	})
}

func TestDamagedFileKeepsItsGoodEntries(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.noError(os.WriteFile(r.cfg.File, []byte(`{"version":1,"services":{"default/db":{"service":{"Port":"x"}},"default/nil":null,
			"default/web":{"service":{"Name":"web","Namespace":"default","Port":80}},"default/z":{"serv`), 0o600))
		for range 2 {
			r.restart(0)
			r.do("GET health/service/web?passing").is(200, `"ID":"web"`)
			r.wantProblems("services.damaged", `"default/nil" was not restored: name: a service name is required`)
		}
	})
}

func TestUnrestoredRegistrationWaitsUntilItIsValidOrRemoved(t *testing.T) {
	inBubble(t, func(r *rig) {
		for _, name := range []string{"db", "job", "web"} {
			r.register(name, "")
		}
		r.api.Swap(nil).Close()
		r.noError(r.cfg.Registrar.Set(Source, nil))
		r.noError(r.cfg.Registrar.Set("files", []registrar.ServiceConfig{{Name: "db"}, {Name: "job"}, {Name: "web"}}))
		r.api.Store(must.Get(Open(r.Context(), r.cfg)))
		r.wantProblems("default/db", "default/job", "default/web")

		r.do("PUT agent/service/deregister/db", tokenHeader, "web").is(403)
		repair := r.breakDisk()
		r.do("PUT agent/service/deregister/db").is(500, "cannot save")
		r.wantProblems("default/db", "default/job", "default/web")
		repair()
		r.do("PUT agent/service/deregister/db").is(200)
		if saved := string(must.Get(os.ReadFile(r.cfg.File))); strings.Contains(saved, "default/db") ||
			!strings.Contains(saved, "default/web") {
			r.Errorf("saved %s", saved)
		}

		r.noError(r.cfg.Registrar.Set("files", nil))
		r.do(`PUT agent/service/register {"Name":"mine","ID":"job"}`, tokenHeader, "mine").is(403)
		r.register("job", `,"Tags":["new"]`)
		r.wantProblems("default/web")
		r.pass(2 * reapEvery)
		r.wantProblems()
		r.do("GET agent/services").is(200, `"ID":"web"`, `"new"`, `!"db"`)
	})
}

func TestChangeThatCannotBeSavedChangesNothing(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.register("web", "")
		repair := r.breakDisk()
		for _, line := range []string{
			`PUT agent/service/register {"Name":"db"}`, "PUT agent/service/deregister/web", "PUT agent/service/maintenance/web?enable=true",
			`PUT agent/check/register {"Name":"more","ServiceID":"web","TTL":"1h"}`, "PUT agent/check/deregister/service:web",
		} {
			r.do(line).is(500, "cannot save")
		}
		r.register("web", "") // unchanged, so nothing is written
		r.do("GET agent/services").is(200, `"web"`, `!"db"`)
		r.do("GET agent/checks").is(200, `"service:web"`, "!more", "!maintenance")
		r.do("PUT agent/check/fail/service:web").is(200)
		r.do("GET health/service/web?passing").is(200, "=[]")
		repair()
		r.do("PUT agent/service/deregister/web").is(200)
		r.do("GET health/service/web").is(200, "=[]")
	})
}

func TestChangeThatTheRegistrarRefusesIsNotSaved(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.register("web", "")
		r.cfg.Registrar.Abandon()
		r.do(`PUT agent/service/register {"Name":"db"}`).is(500, "closed")
		r.restart(0)
		r.do("GET agent/services").is(200, `"web"`, `!"db"`)
	})
}

func TestOnlyLapsedServicesOfThisAPIAreForgotten(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.register("web", "")
		r.do(`PUT agent/service/register {"Name":"dead","Check":{"TTL":"5s","DeregisterCriticalServiceAfter":"1m"}}`).is(200)
		repair := r.breakDisk()
		r.pass(50 * time.Second)
		r.do("GET agent/services").is(200, `"dead"`)
		r.pass(5 * reapEvery)
		r.do("GET agent/services").is(200, `!"dead"`)
		r.do("PUT agent/check/pass/service:dead").is(404)
		repair()
		r.pass(reapEvery)
		r.restart(0)
		r.do("GET agent/services").is(200, `"web"`, `!"dead"`)
		r.do("PUT agent/service/deregister/dead").is(404)
	})
}

func TestCheckRoutesRejectWhatTheyCannotApply(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.register("web", "")
		r.do(`PUT agent/service/register {"Name":"proxy","Check":{"AliasService":"web"}}`).is(200)
		own := []registrar.CheckConfig{{ID: "own", TTL: time.Hour}}
		r.noError(r.cfg.Registrar.Set("files", []registrar.ServiceConfig{{Name: "a", Foreign: true, Checks: own}, {Name: "b", Foreign: true, Checks: own}}))
		for _, c := range []struct {
			line string
			code int
			text string
		}{
			{"check/pass/service:proxy", 400, "does not have associated TTL"},
			{"check/pass/own", 400, "2 services"},
			{"check/pass/nosuch", 404, "Unknown check"},
			{"check/deregister/nosuch", 404, "Unknown check"},
			{"check/deregister/service:a:own", 400, `source "files"`},
			{`check/update/service:web {"Status":"fine"}`, 400, "Invalid check status"},
			{`check/update/service:web {`, 400, "decode failed"},
			{`check/register {`, 400, "decode failed"},
			{`check/register {"TTL":"1h"}`, 400, "name is required"},
			{`check/register {"Name":"c","ServiceID":"nosuch","TTL":"1h"}`, 404, "Unknown service"},
			{`check/register {"Name":"c","ServiceID":"web","Args":["true"]}`, 403, "not allowed"},
			{`check/register {"Name":"c","ServiceID":"web"}`, 400, "exactly one"},
			{`check/register {"CheckID":"service:web","ServiceID":"proxy","TTL":"1h"}`, 400, "belongs to another service"},
			{`service/register {"Name":"a"}`, 400, `source "files"`},
			{`service/register?replace-existing-checks=maybe {"Name":"web"}`, 400, "replace-existing-checks"},
			{"service/maintenance/web", 400, "Missing value"},
			{"service/maintenance/web?enable=maybe", 400, "Missing value"},
			{"service/maintenance/nosuch?enable=true", 404, "Unknown service"},
		} {
			r.do("PUT agent/"+c.line).is(c.code, c.text)
		}
		r.do("GET health/service/web?passing").is(200, `"ID":"web"`)
		r.do("PUT agent/check/warn/service:a:own?note=secret").is(200)
		r.do("GET agent/checks").is(200, `"warning"`, "!secret")
		r.do("GET agent/checks?filter=%28").is(400, "ilter")
		r.do("GET agent/services?filter=%28").is(400, "ilter")
	})
}

func TestEachChangeNeedsBothKeysAndIsReadBackAtOnce(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.register("web", "")
		for _, onlyKind := range []string{"/inst/", "/health/"} {
			r.do("PUT agent/service/deregister/web", tokenHeader, onlyKind).is(403)
			r.do("GET agent/checks", tokenHeader, onlyKind).is(200, "={}")
		}
		r.do("PUT agent/check/fail/service:web", tokenHeader, "/inst/").is(403)
		for _, c := range []struct{ change, want string }{
			{"check/fail/service:web", `"critical"`},
			// this change of health is written to the store a second later
			{`check/update/service:web {"Status":"warning"}`, `"warning"`},
			{"service/maintenance/web?enable=true", "_service_maintenance"},
			{`service/register {"Name":"web","Port":81}`, "_service_maintenance"},
			{"service/maintenance/web?enable=false", "!_service_maintenance"},
			{`service/register {"Name":"web","Port":82}`, `"Port":82`},
			{`service/register {"Name":"web","Port":82,"Tags":["t"]}`, `"service:web"`},
			{`service/register?replace-existing-checks=true {"Name":"web","Port":82,"Tags":["t"]}`, `!"warning"`},
			{"service/deregister/web", "=[]"},
		} {
			began := time.Now()
			r.do("PUT agent/" + c.change).is(200)
			r.do("GET health/service/web").is(200, c.want)
			if time.Since(began) >= storeTimeout {
				r.Errorf("%s waited until its timeout", c.change)
			}
		}
	})
}

func TestLocalListsFailWhenPermissionsCannotBeChecked(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.register("web", "")
		for _, onWholePrefix := range []error{sdk.ErrUnavailable, sdk.ErrPermissionDenied} {
			r.cfg.MayRead = func(_ context.Context, key string) error {
				if key == registry.Prefix {
					return onWholePrefix
				}
				return sdk.ErrUnavailable
			}
			r.restart(0)
			for _, list := range []string{"services", "checks"} {
				if a := r.do("GET agent/" + list); a.Code < 500 {
					r.Errorf("%s after %v: got %d %s", list, onWholePrefix, a.Code, a.Body)
				}
			}
		}
	})
}
