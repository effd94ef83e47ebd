package cli

import (
	"slices"
	"strings"

	"github.com/spf13/cobra"
)

// This file lists what users of Consul, kubectl, etcdctl's v2 API and message brokers type.

// synonyms maps words to the commands that they may mean, best first. A guess is one of those
// commands that the group at hand has. It must not destroy more than the word implies.
var synonyms = []struct{ words, commands string }{
	{"pop dequeue receive consume work get read pull sub subscribe listen", "take subscribe"},
	{"push enqueue send produce pub publish put set add write update", "put publish"},
	{"add create new put set", "add create grant set save"},
	{"ls", "list"},
	{"get read show describe inspect info status health", "show get stats status timetolive list"},
	{"rm del delete remove", "del delete remove deregister forget revoke"},
	{"unregister", "deregister"},
	{"undrain uncordon unpause enable", "resume"},
	{"cordon maint maintenance disable", "drain"},
	{"renew", "keep-alive"},
	{"ttl", "timetolive"},
	{"run start", "run start"},
	{"host hosts", "node"},
	{"svc", "service"},
	{"exec-watch", "watch"},
	{"ui dashboard", "console"},
	{"log logs events", "history"},
}

func synonymsOf(word string) (commands []string) {
	for _, s := range synonyms {
		if slices.Contains(strings.Fields(s.words), word) {
			commands = append(commands, strings.Fields(s.commands)...)
		}
	}
	return commands
}

const consulCommand = "this is a Consul command; the Muster equivalent is "

// habits holds the advice for phrases that need more than another word. A phrase omits "muster" and
// "ctl", and ends with the unknown command or flag.
var habits = []struct{ phrases, advice string }{
	{
		"sidecar, run, register, service register, service add, service create, agent register",
		"try 'muster registrar run --name NAME --port PORT [-- COMMAND]', " +
			"or 'muster agent' for all services of a host",
	},
	{"status, health, info, cluster-health, cluster status, cluster health, cluster info", "try 'muster ctl doctor'"},
	{"lookup, resolve, discover, dns lookup, dns query, dns get", "try 'muster ctl service show NAME'"},
	{"leader, cluster leader", "try 'muster ctl endpoint status --cluster', or 'muster ctl elect' for an election"},
	{"pub, publish", "try 'muster ctl topic publish', or 'muster ctl config publish' for a setting"},
	{"sub, subscribe", "try 'muster ctl topic subscribe'"},
	{"push, enqueue", "try 'muster ctl queue put'"},
	{"backup", "try 'muster ctl snapshot save', or 'muster backup run' for a continuous backup"},
	{"cluster add, cluster join, cluster remove, cluster members, join, leave", "try 'muster ctl member --help'"},
	{"keys, dir", "try 'muster ctl ls'"},
	{"list", "try 'muster ctl service list', or 'muster ctl ls' for keys"},
	{
		"tree, ls --r, ls --R, ls --recurse, ls --recursive",
		"try 'muster ctl get PREFIX --prefix --keys-only' for the keys at all levels",
	},
	{"ls --l, ls --la, ls --al, ls --a", "omit the flag: ls always shows all keys, with their sizes and times"},
	{"cat", "try 'muster ctl get KEY --raw'"},
	{"queue get, queue read", "try 'muster ctl queue peek', or 'muster ctl queue take' to remove an item"},
	{"config get", "try 'muster ctl get'"},
	{"unlock", "stop the lock's holder, which 'muster ctl explain lock NAME' shows"},
	{"start, init, server start, server run, server --dev", "run 'muster server', which needs no flags on one machine"},
	{"agent start, agent run", "run 'muster agent'"},
	{"help", "add --help to any command"},
	{"put --ttl", "create a lease with 'muster ctl lease grant SECONDS', and pass its ID to --lease"},
	{"apply --f, apply --file, import --f, import --file", "name the file without a flag"},
	{"kv", consulCommand + "'muster ctl put', 'get' and 'del'"},
	{"catalog", consulCommand + "'muster ctl service list' and 'node list'"},
	{"maint", consulCommand + "'muster ctl service drain' and 'node drain'"},
	{"members, operator", consulCommand + "'muster ctl member list'"},
	{"acl", consulCommand + "'muster ctl role', 'user' and 'token'"},
}

// habitAdvice returns the advice for an unknown command or flag after cmd, or "".
func habitAdvice(cmd *cobra.Command, word string) string {
	if apiOf(cmd) == "2" || cmd.Root().Name() == "etcdutl" {
		return ""
	}

	phrase := word
	for c := cmd; c.HasParent() && c.Name() != "ctl"; c = c.Parent() {
		phrase = c.Name() + " " + phrase
	}
	for _, h := range habits {
		if slices.Contains(strings.Split(h.phrases, ", "), phrase) {
			return h.advice
		}
	}
	return ""
}

const keyPrefix = "--prefix, and end the key with a slash to select only the keys below it"

// flagHabits maps the names of other programs' flags to Muster's.
var flagHabits = map[string]struct{ flag, example string }{
	"o":         {"write-out", "-w json, or another format"},
	"output":    {"write-out", "-w json, or another format"},
	"format":    {"write-out", "-w json, or another format"},
	"json":      {"write-out", "-w json"},
	"r":         {"prefix", keyPrefix},
	"recurse":   {"prefix", keyPrefix},
	"recursive": {"prefix", keyPrefix},
	"f":         {"overwrite", "--overwrite"},
	"force":     {"overwrite", "--overwrite"},
	"server":    {"endpoints", "--endpoints"},
	"host":      {"endpoints", "--endpoints"},
	"http-addr": {"endpoints", "--endpoints"},
	"n":         {"namespace", "--namespace"},
	"ns":        {"namespace", "--namespace"},
}
