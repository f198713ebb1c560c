package membership

import (
	"encoding/json"
	"errors"
	"net/netip"
	"os"
	"path/filepath"
	"testing"
)

// TestRecordSample writes the cluster Secret as NAME/KEY. tools/record-release runs it in a release's package.
func TestRecordSample(t *testing.T) {
	dir := filepath.Join(os.Getenv("RECORD_DIR"), "secrets", clusterSecret)
	data, err := json.Marshal(Cluster{
		CA: []byte("sample certificate"), GossipKey: []byte("sample key"), Generation: "first", Founded: true,
		Coordinators: []Coordinator{{Node: "node-1", Address: netip.MustParseAddr("192.0.2.1")}},
	})
	if err := errors.Join(err, os.MkdirAll(dir, 0o755), os.WriteFile(filepath.Join(dir, clusterKey), data, 0o644)); err != nil {
		t.Fatal(err)
	}
}
