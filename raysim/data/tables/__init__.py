"""Tables as data: files (rows) -> columns -> training and test rows (splits) -> arrays (encoding).

``raysim._core.files.tables`` reads the files. New rows are predicted by predict_new_rows.py, or outside raysim by what
onnx_export.py and write_predict_script.py write; both read and write rows through append_predictions.py.
"""
