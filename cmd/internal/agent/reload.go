package agent

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/base/httpx"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/process/config"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

// reloadPart names the status entry of a failed reload.
const reloadPart = "reload"

// reloadAndLog reads the configuration again. Any goroutine may call it.
func (a *agent) reloadAndLog() error {
	a.reloading.Lock()
	defer a.reloading.Unlock()
	a.unapplied = nil
	a.reloads.Add(1)
	next, err := loadAndValidate(a.cfg.load)
	if err == nil {
		err = a.reload(next)
	}
	summary := "refused"
	switch {
	case err != nil:
		a.log.Error("configuration not reloaded; the previous configuration remains in effect", "error", err)
	case a.unapplied != nil:
		summary, err = "incomplete", fmt.Errorf("the configuration was reloaded only in part: %w", a.unapplied)
		a.log.Error("configuration reloaded only in part", "error", a.unapplied)
	default:
		a.reloaded.Store(nil)
		a.log.Info("configuration reloaded")
		return nil
	}
	a.reloaded.Store(&partStatus{Name: reloadPart, Summary: summary, Problems: strings.Split(err.Error(), "\n")})
	return err
}

// reloadForCaller reloads the configuration if the caller in ctx may write this host's record. The
// error reveals no more than that record does.
func (a *agent) reloadForCaller(ctx context.Context) error {
	key := hostrecord.HostKey(a.registrar.Config().Node.Name)
	if err := a.callers.MayWrite(ctx, key); errors.Is(err, sdk.ErrPermissionDenied) {
		return httpx.Errorf(http.StatusForbidden, "Permission denied: a reload needs write permission on %s: grant it to the user, or run 'muster agent reload' on the host", key)
	} else if err != nil {
		return err
	}
	if err := a.reloadAndLog(); err != nil {
		return httpx.Errorf(http.StatusInternalServerError, "%s; 'muster agent status' has the details", publicText(err.Error()))
	}
	return nil
}

// notApplied makes the reload in progress fail with err. Only a reloader's apply may call it.
func (a *agent) notApplied(err error) { a.unapplied = errors.Join(a.unapplied, err) }

// reload applies a validated configuration. If it returns an error, it has changed nothing.
func (a *agent) reload(next *settings) error {
	if names := a.cfg.schema.needRestart(next.schema); len(names) > 0 {
		return fmt.Errorf("a reload cannot change %s: restart the agent instead; its services stay registered during a restart", strings.Join(names, ", "))
	}
	if err := a.checkRemovals(next); err != nil {
		return err
	}
	renew, err := a.reloadCredentials(next)
	if err != nil {
		return err
	}
	steps := []func(){renew}
	for i, p := range a.cfg.parts {
		if p, ok := p.(reloader); ok {
			apply, err := p.reload(next.parts[i])
			if err != nil {
				return err
			}
			if apply != nil {
				steps = append(steps, apply)
			}
		}
	}
	if a.registrar != nil {
		defer a.registrar.Batch()() // postpone removals, because a service may move between sources
	}
	for _, apply := range steps {
		apply()
	}
	level, _ := config.ParseLevel(next.log.Level) // next is validated
	a.cfg.level.Set(level)
	return nil
}

// checkRemovals refuses to remove a service from the configuration while a new file in
// --services-dir is invalid, because the service may be moving to that file.
func (a *agent) checkRemovals(next *settings) error {
	var dir *dirPart
	var services *registrarPart
	for i, p := range a.cfg.parts {
		switch p := p.(type) {
		case *dirPart:
			dir = p
		case *registrarPart:
			services = next.parts[i].(*registrarPart)
		}
	}
	if dir == nil || dir.dir == nil || services == nil {
		return nil
	}
	kept := map[registry.Ref]bool{}
	for _, s := range services.cfg.Services {
		ref, _ := a.registrar.Vet("", s) // only the name is needed
		kept[ref] = true
	}
	for _, s := range a.registrar.Config().Services {
		ref, _ := a.registrar.Vet("", s)
		if kept[ref] {
			continue
		}
		for _, bad := range neverLoaded(dir.dir.Check()) {
			if !slices.ContainsFunc(dir.knownBad, func(known *fs.PathError) bool { return known.Path == bad.Path }) {
				return fmt.Errorf("service %s would be removed, but it may have moved to a new file in --services-dir that is invalid: correct or remove that file: %w", ref, bad)
			}
		}
		break
	}
	return nil
}
