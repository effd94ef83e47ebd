package inspect

import (
	"testing"
	"time"

	"github.com/musterhq/muster/core/history"
	"github.com/musterhq/muster/internal/diagnosis/doctor"
	"github.com/musterhq/muster/internal/diagnosis/problem"
	"github.com/musterhq/muster/internal/registry"
)

func TestLongIncidentIsRecordedRarelyButNearlyWhole(t *testing.T) {
	const day = 24 * time.Hour
	start := time.Now()
	r := newIncidentFixture(t).newReview(problem.State{}, true, recordWithStatus("pay", registry.StatusCritical))
	var tracker incidentTracker
	var records []history.Event
	for at := start; at.Sub(start) <= day; at = at.Add(incidentInterval) {
		records = append(records, tracker.update(r, at)...)
	}
	if n := len(records); n == 0 || n > 100 || records[n-1].Until.Sub(start) < day*9/10 {
		t.Errorf("got the records %+v", records)
	}

	if got := tracker.update(&review{}, start.Add(day)); len(got) > 0 {
		t.Errorf("a stale list ended the incident: %+v", got)
	}
}

func TestOverloadedMemberSurveysRarely(t *testing.T) {
	s := survey{ended: time.Now(), troubles: make([]doctor.Trouble, 1)}
	if !s.isOutdated(false) {
		t.Error("a member with time to spare does not follow a trouble")
	}
	if s.isOutdated(true) {
		t.Error("an overloaded member repeats a new survey")
	}
	s.ended = s.ended.Add(-2 * calmSurveyLife)
	if !s.isOutdated(true) {
		t.Error("an overloaded member keeps an old survey")
	}
}
