"""Apache Spark on Quorate."""
