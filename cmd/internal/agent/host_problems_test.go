package agent

import (
	"fmt"
	"testing"
	"time"
)

func TestPublicTextOmitsSecrets(t *testing.T) {
	for text, want := range map[string]string{
		`web.yaml:4: headers: expected key-value pairs, got "Authorization: Bearer s3cret"`: `web.yaml:4: headers: expected key-value pairs, got "…"`,
		`service "web": unknown field "prot"`:                                               `service "web": unknown field "prot"`,
		"engine at tcp://u:s3cret@10.0.0.1:2375/?key=s3cret is down":                        "engine at tcp://…@10.0.0.1:2375/?… is down",
		"a\nb\tc": "a b c",
		"cannot read from the cluster: lookups return cached data that is 1m5s old":                             "cannot read from the cluster: lookups return cached data that is out of date",
		"out: failed: the output failed its check and was not installed: nginx: exit status 1: password s3cret": "out: failed: the output failed its check and was not installed: nginx: exit status 1: see 'muster agent status' on the host",
		"the template's command failed and will be retried: sh: signal: killed\ns3cret":                         "the template's command failed and will be retried: see 'muster agent status' on the host",
	} {
		if got := publicText(text); got != want {
			t.Errorf("%s:\n got %s\nwant %s", text, got, want)
		}
	}
}

func TestProblemTrackerSelectsLastingProblemsOfTheAgent(t *testing.T) {
	var tracker problemTracker
	began := time.Unix(1000, 0)
	for _, step := range []struct {
		at        time.Duration
		connected bool
		want      string
	}{
		{0, true, ""},
		{time.Second, true, "waited 0s for 1000 bytes;"},
		{time.Minute, false, "waited 0s for 1000 bytes;"},
		{2 * time.Minute, true, "waited 0s for 1000 bytes;"},
		{2*time.Minute + connectionGrace, true, "waited 0s for 1000 bytes;the cache is stale;"},
	} {
		s := partStatus{Name: "part"}
		s.addProblemFrom(causeOther, false, "a check is failing")
		s.addProblemFrom(causeConnection, false, "the cache is stale")
		s.addProblem(false, "waited %v for %d bytes", step.at, 1000+step.at)
		problems, unconfirmed := tracker.update([]partStatus{s}, step.connected, began.Add(step.at))
		got := ""
		for _, p := range problems {
			got += p.Text + ";"
		}
		if got != step.want || unconfirmed != (step.at == 0) || len(problems) > 0 && !problems[0].Since.Equal(began) {
			t.Errorf("at %v: got %+v, %v; want %s", step.at, problems, unconfirmed, step.want)
		}
	}
	var many partStatus
	for i := range 100 {
		many.addProblem(false, "%s", fmt.Sprint("web-", i, " was rejected"))
	}
	tracker.update([]partStatus{many}, true, began)
	if problems, _ := tracker.update([]partStatus{many}, true, began.Add(time.Second)); len(problems) != maxRecordedProblems {
		t.Errorf("got %d problems", len(problems))
	}
}
