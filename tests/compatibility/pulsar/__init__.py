"""Apache Pulsar on Quorate."""
