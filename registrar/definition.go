package registrar

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/consuldef"
)

// A definition is an instance to keep registered, with its checks by ID.
type definition struct {
	instance registry.Instance
	checks   map[string]registry.Check
	// The field "unresolved" is set while the instance's address is unknown. The stored record is
	// then left unchanged.
	unresolved      bool
	spec            string   // the address as configured
	order           []string // check IDs in configuration order
	deregisterAfter time.Duration
	// ownLimits replaces deregisterAfter for the checks that were defined in Consul's terms.
	ownLimits  map[string]time.Duration
	registrant string
	definers   map[string]string // who registered each check, by check ID, if known
	heldBack   string            // why the instance is not registered; see Registrar.HoldBack
	defaultID  bool              // the configuration gives no ID
}

func (d *definition) source() string { return cmp.Or(d.instance.Source, "config") }

// limit returns how long a check may fail before the instance is removed, or 0 for no limit.
func (d *definition) limit(check string) time.Duration {
	if own, ok := d.ownLimits[check]; ok {
		return own
	}
	return d.deregisterAfter
}

// lapsed reports whether a check in state s has been failing for at least its limit.
func (d *definition) lapsed(check string, s probe.State, now time.Time) bool {
	at, failing := d.lapsesAt(check, s)
	return failing && !now.Before(at)
}

// lapsesAt returns when a check in state s reaches its limit, and reports whether it is failing and
// has a limit.
func (d *definition) lapsesAt(check string, s probe.State) (time.Time, bool) {
	limit := d.limit(check)
	return s.Since.Add(limit), limit > 0 && hasFailed(s)
}

// hasFailed reports whether a check in state s has failed on its regular schedule.
func hasFailed(s probe.State) bool {
	return s.Decided && !s.Status.Serving() && !s.Provisional
}

// definitions returns the definitions of the configured services. The argument "resolve" is a
// function that converts an address setting to an address. Such a setting is empty or begins with
// "iface:" or "cidr:".
func (c *Config) definitions(resolve func(spec string) (string, error)) (map[registry.Ref]definition, error) {
	out := make(map[registry.Ref]definition, len(c.Services))
	var errs []error
	for i := range c.Services {
		s := &c.Services[i]
		where := fmt.Sprintf("services[%d] (%s)", i, s.Name)
		d, err := c.definition(s, resolve)
		if err != nil {
			errs = append(errs, invalid("%s: %w", where, err))
			continue
		}
		ref := d.instance.Ref()
		if _, ok := out[ref]; ok {
			errs = append(errs, invalid("%s: id: %q is used twice in service %s/%s: use a unique id for each instance", where, ref.ID, ref.NS, ref.Svc))
			continue
		}
		out[ref] = d
	}
	return out, errors.Join(errs...)
}

func (c *Config) definition(s *ServiceConfig, resolve func(string) (string, error)) (definition, error) {
	if err := s.validate(); err != nil {
		return definition{}, err
	}
	spec := s.Addr
	if spec == "" {
		spec = c.Node.Addr
	} else if err := checkAddrSpec(spec); err != nil {
		return definition{}, fmt.Errorf("addr: %w", err)
	}
	addr := spec
	if isAddrSpec(spec) {
		var err error
		if addr, err = resolve(spec); err != nil {
			return definition{}, err
		}
	}
	ref := s.ref(c.Node.Name)
	in := registry.Instance{
		ID: ref.ID, NS: ref.NS, Svc: ref.Svc, Node: c.Node.Name, Version: s.Version, Tags: s.Tags, Meta: s.Meta, TaggedAddrs: s.TaggedAddrs,
		Weight: s.Weight, WarnWeight: s.WarnWeight, Priority: s.Priority,
		Zero: s.Zero, State: registry.StateUp, Owner: c.Node.Name,
		Locality: registry.Locality{
			Region: c.Node.Locality.Region, Zone: c.Node.Locality.Zone, Labels: c.Node.Locality.Labels,
		},
	}
	in.DNSTTLHint = s.DNSTTLHint
	if ref.Svc != s.Name {
		in.OriginalName = s.Name
	}
	if ref.ID != s.ID {
		in.OriginalID = s.ID
	}
	if len(s.Ports) == 0 {
		in.Worker, in.Addr = true, addr
	}
	if len(in.TaggedAddrs) == 0 {
		in.TaggedAddrs = c.Node.TaggedAddrs
	}
	if s.Draining {
		in.State = registry.StateDraining
	}
	for _, name := range s.Consul.PortOrder(slices.Collect(maps.Keys(s.Ports))) {
		in.Endpoints = append(in.Endpoints, s.Ports[name].endpoints(strings.ToLower(name), addr)...)
	}
	s.setConsulDetails(&in)
	in.Normalize()
	if err := in.Validate(registry.Naming{}); err != nil {
		return definition{}, err
	}
	d := definition{
		instance: in, checks: map[string]registry.Check{}, spec: spec,
		deregisterAfter: s.DeregisterAfter, registrant: s.Registrant, defaultID: s.defaultID,
	}
	d.definers, d.ownLimits = map[string]string{}, map[string]time.Duration{}
	for k := range s.Checks {
		ch, err := s.Checks[k].toCheck(&in)
		if err == nil {
			err = validateCheck(ch)
		}
		if err == nil {
			if _, ok := d.checks[ch.ID]; ok {
				err = fmt.Errorf("id: %q is used twice: use a unique id for each check", ch.ID)
			}
		}
		if err != nil {
			return definition{}, fmt.Errorf("checks[%d]: %w", k, err)
		}
		d.checks[ch.ID], d.order = ch, append(d.order, ch.ID)
		if given := s.Checks[k].Consul; given != nil {
			d.ownLimits[ch.ID] = given.DeregisterAfter
		}
		if user := cmp.Or(s.Checks[k].Registrant, s.Registrant); user != "" {
			d.definers[ch.ID] = user
		}
	}
	return d, nil
}

// setConsulDetails adds what a definition in Consul's terms says beyond the service's other fields.
func (s *ServiceConfig) setConsulDetails(in *registry.Instance) {
	if s.Consul == nil {
		return
	}
	details := *s.Consul
	in.Locality.Region, in.Locality.Zone = cmp.Or(details.Locality.Region, in.Locality.Region), cmp.Or(details.Locality.Zone, in.Locality.Zone)
	if details.Unlisted {
		in.Addr = ""
	}
	details.Checks = map[string]consuldef.Check{}
	for _, c := range s.Checks {
		if c.Consul != nil {
			shown := *c.Consul
			shown.WarnAfter, shown.DeregisterAfter = 0, 0 // only this host needs them
			details.Checks[c.ID] = shown
		}
	}
	in.Consul = details.Encode()
}

// rejectPlaceholders rejects {{…}} and ${…}, which would otherwise be registered literally.
func rejectPlaceholders(s *ServiceConfig) error {
	fields := append([]string{s.ID, s.Name, s.NS, s.Version, s.Addr}, s.Tags...)
	for _, v := range slices.AppendSeq(fields, maps.Values(s.Meta)) {
		if strings.Contains(v, "{{") || strings.Contains(v, "${") {
			return fmt.Errorf("%q: expansion of {{…}} and ${…} is not supported yet: specify a literal value", v)
		}
	}
	return nil
}

// normalize fills in the defaults. It is idempotent.
func (s *ServiceConfig) normalize(node string) {
	s.NS, s.Addr = strings.ToLower(cmp.Or(s.NS, registry.DefaultNamespace)), trimBrackets(s.Addr)
	if s.Foreign {
		s.ID = cmp.Or(s.ID, s.Name)
		return
	}
	if !s.isFreeText(s.Name) {
		s.Name = strings.ToLower(s.Name)
	}
	if !s.isFreeText(s.ID) {
		s.defaultID = s.defaultID || s.ID == ""
		s.ID = cmp.Or(strings.ToLower(s.ID), registry.LocalID(node, s.Name))
	}
}

// isFreeText reports whether the argument, which is the service's name or ID, must be converted to
// a DNS label before it is stored.
func (s *ServiceConfig) isFreeText(name string) bool {
	return s.Foreign || strings.Trim(strings.ToLower(name), "abcdefghijklmnopqrstuvwxyz0123456789-") != ""
}

// ref returns the name under which a normalized service is stored.
func (s *ServiceConfig) ref(node string) registry.Ref {
	ref := registry.Ref{NS: s.NS, Svc: s.Name, ID: s.ID}
	if s.isFreeText(s.Name) {
		ref.Svc = registry.Label(s.Name)
	}
	if s.isFreeText(s.ID) {
		ref.ID = registry.LocalID(node, s.ID)
	}
	return ref
}

// validate checks the fields that Instance.Validate does not cover.
func (s *ServiceConfig) validate() error {
	if err := rejectExec(s); err != nil {
		return err
	}
	switch {
	case s.DeregisterAfter != 0 && s.DeregisterAfter < time.Second:
		return fmt.Errorf("deregister_after: %v is too short: use at least 1s", s.DeregisterAfter)
	case s.Name == "":
		return errors.New("name: a service name is required")
	case s.Foreign:
		return nil
	case strings.Contains(s.Name, "."):
		return fmt.Errorf("name: %q is not a DNS label, and its dot would be read as SERVICE.NAMESPACE: specify the namespace in the ns field", s.Name)
	}
	return rejectPlaceholders(s)
}
