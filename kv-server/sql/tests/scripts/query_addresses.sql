select inet '10.0.0.255/8' + 1, 256 + inet '::1', cidr '10.0.0.0/8' - 1, inet '10.0.0.1' - '10.0.1.1', inet '::1:0' - inet '::1';
select inet '255.255.255.255' + 1;
select inet '::' - 1;
select inet '1::' - '::';
select inet '::' - '1.1.1.1';
