package doctor

import "testing"

func TestUnreachableMembersAreJudgedByWhatOthersReport(t *testing.T) {
	via := on("a", func(m *Member) { m.Via = "tunnel" })
	tunnel := all(via, mute("bc"))
	answers := func(names string, yes bool) fault { return on(names, func(m *Member) { m.AnswersPeers = &yes }) }
	const downB, downC = "down(refused|b|client-b)", "down(refused|c|client-c)"
	rules{
		"healthy":                 {tunnel, ""},
		"one down":                {all(tunnel, cut("c")), downC},
		"two down":                {all(tunnel, cut("bc"), leaderless("a")), "no_quorum(b and c|2|3) " + downB + " " + downC},
		"one frozen":              {all(tunnel, answers("b", true), answers("c", false)), "silent(refused|c)"},
		"two frozen":              {all(tunnel, answers("bc", false), leaderless("a")), "no_quorum(b and c|2|3) frozen(b|peer-b) frozen(c|peer-c)"},
		"no metrics":              {all(tunnel, unmeasured("a")), ""},
		"no metrics and one down": {all(tunnel, unmeasured("a"), answers("b", true), answers("c", false)), downC},
		"no metrics or leader":    {all(tunnel, unmeasured("a"), leaderless("a")), "no_quorum(b and c|2|3) " + downB + " " + downC},
		"a leader beyond reach":   {all(size(5), mute("b"), down("cde")), "down(refused|c|client-c) down(refused|d|client-d) down(refused|e|client-e) client_url(b|nobody|client-b)"},
		"only one URL is wrong":   {via, "client_url(a|nobody|client-a)"},
	}.check(t)
}
