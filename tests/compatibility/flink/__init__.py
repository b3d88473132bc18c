"""Apache Flink on Quorate."""
