package source

import (
	"cmp"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"github.com/musterhq/muster/registrar"
	"github.com/musterhq/muster/registrar/internal/consuljson"
)

// maxServices is the maximum number of services that Registrar.Set accepts from one source.
const maxServices = 1000

// consulID returns the ID by which a Consul check names a service.
func consulID(s registrar.ServiceConfig) string { return cmp.Or(s.ID, s.Name) }

func (f *serviceFile) defines(id string) bool {
	return slices.ContainsFunc(f.services, func(s registrar.ServiceConfig) bool { return consulID(s) == id })
}

func (f *dirContents) defines(id string) bool {
	for _, file := range f.good {
		if file.defines(id) {
			return true
		}
	}
	return false
}

// noteUnloaded is called when a new version of a file is rejected. If the rejected version defines
// a check for a service, and that check is now missing, noteUnloaded records the service in
// f.unloaded.
func (f *dirContents) noteUnloaded(path string, refused serviceFile) {
	if ext := strings.ToLower(filepath.Ext(path)); ext != ".json" && ext != ".hcl" {
		return // only Consul's formats have service_id
	}
	previous := f.good[path]
	for _, id := range consuljson.CheckedServices(refused.Data) {
		forService := func(c consuljson.ExternalCheck) bool { return c.ServiceID == id }
		if previous.defines(id) || slices.ContainsFunc(previous.checks, forService) {
			continue
		}
		missing := func(c consuljson.ExternalCheck) bool { return forService(c) && !f.supplies(c) }
		if !slices.ContainsFunc(refused.checks, forService) || slices.ContainsFunc(refused.checks, missing) {
			f.unloaded[id] = path
		}
	}
}

// supplies reports whether a valid file already defines a check with the same ID and service as c.
func (f *dirContents) supplies(c consuljson.ExternalCheck) bool {
	sameID := func(other registrar.CheckConfig) bool { return other.ID != "" && other.ID == c.Check.ID }
	for _, file := range f.good {
		if slices.ContainsFunc(file.checks, func(o consuljson.ExternalCheck) bool { return o.ServiceID == c.ServiceID && sameID(o.Check) }) ||
			slices.ContainsFunc(file.services, func(s registrar.ServiceConfig) bool {
				return consulID(s) == c.ServiceID && slices.ContainsFunc(s.Checks, sameID)
			}) {
			return true
		}
	}
	return false
}

// addChecks adds checks to the service s. It takes them from the files listed in paths. The
// resulting service has the lowest trust level of all files that contributed to it.
func (f *dirContents) addChecks(s registrar.ServiceConfig, paths []string) (registrar.ServiceConfig, error) {
	if path, ok := f.unloaded[consulID(s)]; ok {
		return s, fmt.Errorf("service %q is not registered, because its check in %s could not be loaded: correct or remove that file", s.Name, path)
	}
	for _, path := range paths {
		file := f.good[path]
		s = file.addChecks(s)
	}
	return s, nil
}

// addChecks adds the checks that the file defines for s.
func (f *serviceFile) addChecks(s registrar.ServiceConfig) registrar.ServiceConfig {
	for _, c := range f.checks {
		if c.ServiceID != consulID(s) {
			continue
		}
		s.Checks, s.Trust = slices.Concat(s.Checks, []registrar.CheckConfig{c.Check}), min(s.Trust, f.trust())
		if c.DeregisterAfter > 0 {
			s.DeregisterAfter = min(c.DeregisterAfter, cmp.Or(s.DeregisterAfter, c.DeregisterAfter))
		}
	}
	return s
}

// strayChecks finds services that a check refers to but that no file defines. It returns a map from
// the ID of each such service to a reason, which is passed to Registrar.HoldBack.
func (f *dirContents) strayChecks() map[string]string {
	paths, reasons := maps.Clone(f.unloaded), map[string]string{}
	for path, file := range f.good {
		for _, c := range file.checks {
			paths[c.ServiceID] = max(paths[c.ServiceID], path)
		}
	}
	for id, path := range paths {
		if !f.defines(id) && !f.refused[id] {
			reasons[id] = fmt.Sprintf("the check in %s applies only to services defined in the same directory: define the service and the check in one place, or remove that file", path)
		}
	}
	return reasons
}

// merge returns the services of all files, and updates which instances each file owns. An instance
// stays with the file that owns it, so that a copy of that file cannot take the instance over.
func (d *Dir) merge(files *dirContents) (services []registrar.ServiceConfig, errs []error) {
	type claim struct {
		path, ref string
		service   registrar.ServiceConfig
	}
	var owned, others []claim
	paths := slices.Sorted(maps.Keys(files.good))
	withChecks := slices.DeleteFunc(slices.Clone(paths), func(path string) bool { return len(files.good[path].checks) == 0 })
	for _, path := range paths {
		file := files.good[path]
		for _, s := range file.services {
			s, err := files.addChecks(s, withChecks)
			ref, invalid := d.reg.Vet(DirName, s)
			switch err = cmp.Or(err, invalid); {
			case err != nil:
				errs = append(errs, fmt.Errorf("%s: %w", path, err))
			case slices.Contains(file.Owns, ref.String()):
				owned = append(owned, claim{path, ref.String(), s})
			default:
				others = append(others, claim{path, ref.String(), s})
			}
		}
		file.Owns = nil
		files.good[path] = file
	}
	owners, excess := map[string]string{}, map[string]bool{}
	for _, c := range slices.Concat(owned, others) {
		switch owner, taken := owners[c.ref]; {
		case taken:
			errs = append(errs, fmt.Errorf("%s: %s is also defined in %s: use a different id", c.path, c.ref, owner))
		case len(services) < maxServices:
			file := files.good[c.path]
			file.Owns = append(file.Owns, c.ref)
			files.good[c.path], owners[c.ref], services = file, c.path, append(services, c.service)
		case !excess[c.path]:
			excess[c.path] = true
			errs = append(errs, fmt.Errorf("%s: %s and the services after it are ignored: at most %d services are allowed in a directory", c.path, c.ref, maxServices))
		}
	}
	return services, errs
}
