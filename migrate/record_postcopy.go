package migrate

import "fmt"

// InPostCopy reports whether the process runs on the destination and may still need pages from the source.
func (r Record) InPostCopy() bool {
	return r.State == StateCommitted && r.Options.Mode.Lazy() && r.Target != OutcomeOpen
}

// postCopyEffects lists the hosts that have not been fenced. Either one's answer can end the phase.
func (r Record) postCopyEffects() (effects []Effect) {
	if r.Source == OutcomeOpen {
		effects = append(effects, Effect{EffectDispose, SideSource})
	}
	if r.Target == OutcomeRunning {
		effects = append(effects, Effect{EffectAwaitMemory, SideTarget})
	}
	return effects
}

// postCopyRisk is the reason that a report shows during post-copy.
func (r Record) postCopyRisk() string {
	return fmt.Sprintf("post-copy: the process runs on %s and is lost if %s is lost before the last page arrives", r.To, r.From)
}

// fencedInPostCopy records a fence. The remaining host knows whether the last page had arrived.
func (r Record) fencedInPostCopy(e Fenced, text string) Record {
	if r = r.because(text); r.Source == OutcomeFenced && r.Target == OutcomeFenced {
		r.State, r.Ended = StateLost, e.At
	}
	return r
}

// endPostCopy records how the phase ended.
func (e SourceSettled) endPostCopy(r Record) Record {
	r.State, r.Ended = StateDone, e.At
	if e.ProcessLost || r.Target == OutcomeFenced {
		r.State = StateLost
	}
	if r.Source == OutcomeOpen {
		r.Source = OutcomeDisposed
	}
	if round := e.PostCopy; round.Pages > 0 {
		round.N, round.PostCopy = len(r.Measured.Rounds), true
		r.Measured = r.Measured.with(Measured{
			Rounds: joined(r.Measured.Rounds, []Round{round}), PhasesMS: map[string]float64{PhasePostCopy: round.MS},
			Bytes: r.Measured.Bytes + round.Bytes, WireBytes: r.Measured.WireBytes + round.WireBytes,
		})
	}
	return r.because(e.Lost)
}
