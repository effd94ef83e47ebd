package registry

import (
	"encoding/json/jsontext"
	"errors"
	"fmt"

	"github.com/musterhq/muster/internal/registry/consuldef"
)

// ErrUndecodable means that a stored value is not a record that this release can read. All decoding
// errors wrap it.
var ErrUndecodable = errors.New("undecodable value")

// The stored types list the members of each record. decodeRecord describes how they are read, and
// what an alias is.

type storedInstance struct {
	ID           string            `json:"id"`
	NS           string            `json:"ns"`
	Svc          string            `json:"svc"`
	Node         string            `json:"node"`
	NodeAssumed  bool              `json:"node_assumed"`
	Version      string            `json:"version"`
	Tags         []string          `json:"tags"`
	Meta         map[string]string `json:"meta"`
	Endpoints    storedEndpoints   `json:"endpoints"`
	TaggedAddrs  map[string]string `json:"tagged_addrs" alias:"taggedAddrs"`
	Weight       explicit          `json:"weight"`
	WarnWeight   explicit          `json:"warn_weight" alias:"warnWeight"`
	Priority     explicit          `json:"priority"`
	Locality     storedLocality    `json:"locality"`
	State        storedState       `json:"state"`
	FollowsDrain bool              `json:"follows_drain"`
	AgentDrained bool              `json:"agent_drained"`
	DNSTTLHint   uint32            `json:"dns_ttl_hint" alias:"dnsTtlHint"`
	StartUnixMS  int64             `json:"start_unix_ms" alias:"startUnixMs"`
	Epoch        uint64            `json:"epoch"`
	Owner        string            `json:"owner"`
	Hostname     string            `json:"hostname"`
	OriginalName string            `json:"original_name" alias:"originalName"`
	OriginalID   string            `json:"original_id" alias:"originalId"`
	Source       string            `json:"agent_source" alias:"agentSource"`
	Addr         string            `json:"worker_addr" alias:"workerAddr"`
	Consul       storedConsul      `json:"consul" alias:"consul_unlisted"`
	Unknown      jsontext.Value    `json:",embed"`
}

type storedEndpoint struct {
	Name    string         `json:"name"`
	Proto   string         `json:"proto"`
	Addr    string         `json:"addr"`
	Port    uint32         `json:"port"`
	App     string         `json:"app"`
	Weight  explicit       `json:"weight"`
	Unknown jsontext.Value `json:",embed"`
}

type storedLocality struct {
	Region  string            `json:"region"`
	Zone    string            `json:"zone"`
	Host    string            `json:"host"`
	Labels  map[string]string `json:"labels"`
	Unknown jsontext.Value    `json:",embed"`
}

// storedEndpoints is a list of endpoints, or noEndpoints.
type storedEndpoints struct {
	list   []storedEndpoint
	worker bool
}

// storedConsul is the text of a Consul definition. Values other than objects are ignored, and
// nothing replaces a definition that unlists the instance.
type storedConsul string

// UnmarshalJSON implements json.Unmarshaler.
func (c *storedConsul) UnmarshalJSON(value []byte) error {
	if value[0] == '{' && !consuldef.IsUnlisted(string(*c)) {
		*c = storedConsul(value)
	}
	return nil
}

// DecodeInstance decodes the value stored at ref's instance key. Missing names are taken from ref.
// A name that contradicts ref is an error.
func DecodeInstance(ref Ref, data []byte) (Instance, error) {
	var s storedInstance
	err := decodeRecord(data, &s, &s.Unknown)
	if err == nil {
		err = errors.Join(fillName("ns", &s.NS, ref.NS), fillName("svc", &s.Svc, ref.Svc),
			fillName("id", &s.ID, ref.ID))
	}
	if err != nil {
		return Instance{}, fmt.Errorf("instance %s: %w", ref, err)
	}

	l := &s.Locality
	i := Instance{
		ID: s.ID, NS: s.NS, Svc: s.Svc, Node: s.Node, NodeAssumed: s.NodeAssumed, Version: s.Version,
		Tags: orNil(s.Tags), Meta: s.Meta, TaggedAddrs: s.TaggedAddrs, Worker: s.Endpoints.worker, Addr: s.Addr,
		Weight: s.Weight.value, WarnWeight: s.WarnWeight.value, Priority: s.Priority.value,
		Zero: Zeros{Weight: s.Weight.zero, WarnWeight: s.WarnWeight.zero, Priority: s.Priority.zero},
		Locality: Locality{
			Region: l.Region, Zone: l.Zone, Host: l.Host, Labels: l.Labels, unknown: unknownText(l.Unknown),
		},
		State: s.State.state, newerState: s.State.newer, FollowsDrain: s.FollowsDrain, AgentDrained: s.AgentDrained,
		DNSTTLHint: s.DNSTTLHint, StartUnixMS: s.StartUnixMS, Epoch: s.Epoch, Owner: s.Owner, Hostname: s.Hostname,
		Source: s.Source, OriginalName: s.OriginalName, OriginalID: s.OriginalID, Consul: string(s.Consul),
		unknown: unknownText(s.Unknown),
	}
	for _, e := range s.Endpoints.list {
		i.Endpoints = append(i.Endpoints, Endpoint{
			Name: e.Name, Proto: e.Proto, Addr: e.Addr, Port: e.Port, App: e.App,
			Weight: e.Weight.value, ZeroWeight: e.Weight.zero, unknown: unknownText(e.Unknown),
		})
	}
	return i, nil
}

type storedHealth struct {
	Status      Status            `json:"status"`
	SinceUnixMS int64             `json:"since_unix_ms" alias:"sinceUnixMs"`
	Transitions uint32            `json:"transitions"`
	Checks      map[string]Status `json:"checks"`
	Reason      string            `json:"reason"`
	Reports     map[string]string `json:"reports"`
	Provisional []string          `json:"provisional"`
	Passed      []string          `json:"passed"`
	Mistyped    []string          `json:"mistyped"`
	Answered    bool              `json:"answered"`
	FailSeconds map[string]uint32 `json:"fail_seconds"`
	Unknown     jsontext.Value    `json:",embed"`
}

// DecodeHealth reads the value stored at ref's health key.
func DecodeHealth(ref Ref, data []byte) (Health, error) {
	var s storedHealth
	if err := decodeRecord(data, &s, &s.Unknown); err != nil {
		return Health{}, fmt.Errorf("health of %s: %w", ref, err)
	}
	return Health{
		Status: s.Status, SinceUnixMS: s.SinceUnixMS, Transitions: s.Transitions, Checks: s.Checks, Reason: s.Reason,
		Reports: s.Reports, Provisional: orNil(s.Provisional), Passed: orNil(s.Passed), Mistyped: orNil(s.Mistyped),
		Answered: s.Answered, FailSeconds: s.FailSeconds, unknown: unknownText(s.Unknown),
	}, nil
}

type storedService struct {
	NS               string            `json:"ns"`
	Name             string            `json:"name"`
	DNSTTL           uint32            `json:"dns_ttl" alias:"dnsTtl"`
	MaxAnswers       uint32            `json:"max_answers" alias:"maxAnswers"`
	MaxAddresses     uint32            `json:"max_addresses" alias:"maxAddresses"`
	BestPriorityOnly bool              `json:"best_priority_only" alias:"bestPriorityOnly"`
	MinHealthy       uint32            `json:"min_healthy" alias:"minHealthy"`
	ProtectThreshold float64           `json:"protect_threshold" alias:"protectThreshold"`
	LBPolicy         string            `json:"lb_policy" alias:"lbPolicy"`
	Affinity         string            `json:"affinity"`
	ExternalName     string            `json:"external_name" alias:"externalName"`
	Aliases          []string          `json:"aliases"`
	Failover         []string          `json:"failover_dcs" alias:"failoverDcs"`
	FailoverBelow    float64           `json:"failover_below" alias:"failoverBelow"`
	EmptyAnswer      string            `json:"empty_answer" alias:"emptyAnswer"`
	Meta             map[string]string `json:"meta"`
	By               string            `json:"by"`
	Reason           string            `json:"reason"`
	AtUnixMS         int64             `json:"at_unix_ms" alias:"atUnixMs"`
	Unknown          jsontext.Value    `json:",embed"`
}

// DecodeService reads the value stored at a service's key.
func DecodeService(ns, name string, data []byte) (Service, error) {
	var s storedService
	err := decodeRecord(data, &s, &s.Unknown)
	if err == nil {
		err = errors.Join(fillName("ns", &s.NS, ns), fillName("name", &s.Name, name))
	}
	if err != nil {
		return Service{}, fmt.Errorf("service %s/%s: %w", ns, name, err)
	}
	return Service{
		NS: s.NS, Name: s.Name, DNSTTL: s.DNSTTL, MaxAnswers: s.MaxAnswers, MaxAddresses: s.MaxAddresses,
		BestPriorityOnly: s.BestPriorityOnly, MinHealthy: s.MinHealthy, ProtectThreshold: s.ProtectThreshold,
		LBPolicy: s.LBPolicy, Affinity: s.Affinity, ExternalName: s.ExternalName, Aliases: orNil(s.Aliases),
		Failover: orNil(s.Failover), FailoverBelow: s.FailoverBelow, EmptyAnswer: s.EmptyAnswer, Meta: s.Meta,
		By: s.By, Reason: s.Reason, AtUnixMS: s.AtUnixMS, unknown: unknownText(s.Unknown),
	}, nil
}

func fillName(field string, have *string, want string) error {
	if *have == "" {
		*have = want
	}
	if *have != want {
		return fmt.Errorf("%w: %s is %q in the value and %q in the key", ErrUndecodable, field, clip(*have), want)
	}
	return nil
}

// orNil returns nil for an empty list, so that it equals an omitted one.
func orNil(list []string) []string {
	if len(list) == 0 {
		return nil
	}
	return list
}
