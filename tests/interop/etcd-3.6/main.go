// The judge: etcd 3.6 itself, for tests that ask it and flotilla the same.
//
//	judge [FLAGS]           etcd's server, with its flags
//	judge trust CA ADDRESS  one handshake as etcd's clients and members make it; ends with 1 and the reason when it fails
package main

import (
	"crypto/tls"
	"fmt"
	"os"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	"go.etcd.io/etcd/server/v3/etcdmain"
)

func main() {
	if len(os.Args) == 4 && os.Args[1] == "trust" {
		if err := trust(os.Args[2], os.Args[3]); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		return
	}
	etcdmain.Main(os.Args)
}

func trust(authorities, address string) error {
	config, err := transport.TLSInfo{TrustedCAFile: authorities}.ClientConfig()
	if err != nil {
		return err
	}
	connection, err := tls.Dial("tcp", address, config)
	if err != nil {
		return err
	}
	return connection.Close()
}
