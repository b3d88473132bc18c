"""Apache Dubbo on Quorate."""
