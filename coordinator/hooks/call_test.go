package hooks

import (
	"testing"

	"github.com/pagurus-project/pagurus/migrate"
)

// The vector with which the libraries of Standard Webhooks are tested.
func TestSignature(t *testing.T) {
	key, err := migrate.Hook{Secret: "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"}.Key()
	if got := sign(key, "msg_p5jXN8AQM9LWM0D4loKWxJek", "1614265330", []byte(`{"test": 2432232314}`)); err != nil || got != "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE=" {
		t.Errorf("%s, %v", got, err)
	}
}

func TestPostMoveReportsAnIncompleteMigration(t *testing.T) {
	k := &Keeper{config: Config{Address: func(string) string { return "" }}}
	for reason, want := range map[string]bool{"": false, "not preserved: a datagram": false, migrate.LossPrefix + "a file": true} {
		r := migrate.Record{State: migrate.StateCommitted, Target: migrate.OutcomeRunning, Reason: reason}
		if call := k.call(r, migrate.HookLog{}, migrate.PostMove); call.Incomplete != want || call.Reason != reason {
			t.Errorf("%q: %+v", reason, call)
		}
	}
}
